// One HTTP/1.1 connection. Unlike http.Client, it never retries or reconnects, which would hide a failure, and it leaves
// more of the machine to the servers.

package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"
)

const (
	valueBytes = 256
	// The limit of Consul before 1.14.
	operationsPerTxn = 64
	requestTimeout   = time.Minute
)

type connection struct {
	net.Conn
	address, target string
	reader          *bufio.Reader
	request         []byte
	// Of the last response.
	body  bytes.Buffer
	index string
}

func dial(address string) *connection {
	socket, err := net.DialTimeout("tcp", address, requestTimeout)
	check(err)
	// Thousands of sockets in TIME_WAIT would leave the next run without ports.
	check(socket.(*net.TCPConn).SetLinger(0))
	return &connection{Conn: socket, address: address, reader: bufio.NewReader(socket)}
}

func (c *connection) check(err error) {
	if err != nil {
		check(fmt.Errorf("%s%s: %w", c.address, c.target, err))
	}
}

func (c *connection) send(method, target string, body []byte, timeout time.Duration) {
	c.target = target
	c.request = fmt.Appendf(c.request[:0], "%s %s HTTP/1.1\r\nHost: %s\r\n", method, target, c.address)
	if body != nil {
		c.request = fmt.Appendf(c.request, "Content-Length: %d\r\n", len(body))
	}
	c.request = append(append(c.request, "\r\n"...), body...)
	c.check(c.SetDeadline(time.Now().Add(timeout)))
	_, err := c.Write(c.request)
	c.check(err)
}

// receive reads a response, which must have one of the statuses.
func (c *connection) receive(statuses ...int) {
	response, err := http.ReadResponse(c.reader, nil)
	c.check(err)
	c.body.Reset()
	_, err = c.body.ReadFrom(response.Body)
	c.check(err)
	if !slices.Contains(statuses, response.StatusCode) {
		c.check(fmt.Errorf("status %d: %.200q", response.StatusCode, c.body.Bytes()))
	}
	c.index = response.Header.Get("X-Consul-Index")
}

// nextIndex is the index of the last response. A query with an index of 0 would not block.
func (c *connection) nextIndex() uint64 {
	index, err := strconv.ParseUint(c.index, 10, 64)
	if err != nil || index == 0 {
		c.check(fmt.Errorf("X-Consul-Index is %q", c.index))
	}
	return index
}

func (c *connection) put(key string, value []byte) {
	c.send("PUT", "/v1/kv/"+key, value, requestTimeout)
	c.receive(http.StatusOK)
	if string(bytes.TrimSpace(c.body.Bytes())) != "true" {
		c.check(fmt.Errorf("the write returned %.200q", c.body.Bytes()))
	}
}

func (c *connection) getConsistent(key string) {
	c.send("GET", "/v1/kv/"+key+"?consistent", nil, requestTimeout)
	c.receive(http.StatusOK)
	if c.body.Len() < valueBytes || !bytes.Contains(c.body.Bytes(), []byte(key)) {
		c.check(fmt.Errorf("the read returned %.200q", c.body.Bytes()))
	}
}

// randomValue differs each time, because a write of the current value changes nothing and is cheaper.
func randomValue() []byte {
	value := make([]byte, 0, valueBytes)
	for len(value) < valueBytes {
		value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
	}
	return value
}

// fill creates `keys` keys with transactions, which is faster than single requests.
func fill(address string, key func(int) string) {
	c := dial(address)
	defer c.Close()
	for first := 0; first < *keys; first += operationsPerTxn {
		var operations []any
		for number := first; number < min(first+operationsPerTxn, *keys); number++ {
			operations = append(operations, map[string]any{"KV": map[string]any{"Verb": "set", "Key": key(number), "Value": randomValue()}})
		}
		body, err := json.Marshal(operations)
		check(err)
		c.send("PUT", "/v1/txn", body, requestTimeout)
		c.receive(http.StatusOK)
	}
}
