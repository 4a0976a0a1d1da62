// Command chains reports which certificate chains etcd accepts. The tests in crates/net/src/tls/chains run it.
//
// It reads chains as JSON from standard input, and presents each in two handshakes on loopback: as a client's and as
// a server's. The verifying side is configured by etcd's own transport package. For each chain it prints one line:
// "b" if it is accepted in both roles, "c" or "s" if only as a client's or a server's, and "-" otherwise.
package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// Certificates and the seed of the leaf's Ed25519 key are in hexadecimal.
type chain struct {
	Presented, Trusted     []string
	Seed, Host, CommonName string
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// handshake returns the errors of the client and the server.
func handshake(listener net.Listener, client, server *tls.Config) (error, error) {
	near := must(net.Dial("tcp", listener.Addr().String()))
	far := must(listener.Accept())
	defer near.Close()
	defer far.Close()
	check(near.SetDeadline(time.Now().Add(time.Minute)))
	check(far.SetDeadline(time.Now().Add(time.Minute)))
	served := make(chan error)
	go func() { served <- tls.Server(far, server).Handshake() }()
	clientErr := tls.Client(near, client).Handshake()
	serverErr := <-served
	if errors.Is(errors.Join(clientErr, serverErr), os.ErrDeadlineExceeded) {
		log.Fatal("a handshake timed out")
	}
	return clientErr, serverErr
}

func verdict(listener net.Listener, info transport.TLSInfo, c chain) string {
	var file []byte
	for _, cert := range c.Trusted {
		file = append(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: must(hex.DecodeString(cert))})...)
	}
	check(os.WriteFile(info.TrustedCAFile, file, 0o600))
	info.ServerName, info.AllowedCNs = c.Host, []string{c.CommonName}
	server, err := info.ServerConfig()
	if err != nil {
		// etcd does not start with a malformed certificate in its CA file.
		return "-"
	}
	client := must(info.ClientConfig())

	// The callbacks send the chain without parsing it.
	identity := &tls.Certificate{PrivateKey: ed25519.NewKeyFromSeed(must(hex.DecodeString(c.Seed)))}
	for _, cert := range c.Presented {
		identity.Certificate = append(identity.Certificate, must(hex.DecodeString(cert)))
	}
	presenter := &tls.Config{
		InsecureSkipVerify:   true,
		CurvePreferences:     []tls.CurveID{tls.X25519},
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return identity, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return identity, nil },
	}
	_, asClient := handshake(listener, presenter, server)
	asServer, _ := handshake(listener, client, presenter)
	switch {
	case asClient == nil && asServer == nil:
		return "b"
	case asClient == nil:
		return "c"
	case asServer == nil:
		return "s"
	}
	return "-"
}

// ownIdentity writes the certificate and key of the verifying side. etcd's SelfCert would use P-521, which is slow.
func ownIdentity(dir string) (string, string) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	write := func(kind string, der []byte) string {
		path := filepath.Join(dir, kind)
		check(os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return path
	}
	template := &x509.Certificate{}
	cert := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	return write("CERTIFICATE", cert), write("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key)))
}

func main() {
	dir := must(os.MkdirTemp("", "chains"))
	defer os.RemoveAll(dir)
	info := transport.TLSInfo{TrustedCAFile: filepath.Join(dir, "trusted")}
	info.CertFile, info.KeyFile = ownIdentity(dir)
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	var chains []chain
	check(json.NewDecoder(os.Stdin).Decode(&chains))
	for _, c := range chains {
		fmt.Println(verdict(listener, info, c))
	}
}
