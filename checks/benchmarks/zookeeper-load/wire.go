// The part of ZooKeeper's client protocol that the benchmark needs. A session belongs to one goroutine, which
// queues requests in a buffer and checks every reply, without an allocation per request.

package main

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"time"
)

const (
	opCreate      = 1
	opDelete      = 2
	opGetData     = 4
	opSetData     = 5
	opGetChildren = 8
	opSync        = 9
	opMulti       = 14
	opClose       = -11

	persistent          = 0
	ephemeralSequential = 3
	anyVersion          = -1
	allPermissions      = 31

	sessionTimeout = 30 * time.Second
	replyHeader    = 16
	statBytes      = 68
	maxReply       = 64 << 10
)

// errConnection marks the failures after which a client would reconnect.
var errConnection = errors.New("connection lost")

type session struct {
	conn     net.Conn
	in       *bufio.Reader
	out      []byte
	id       uint64
	password [16]byte
	lastZxid int64
	// The xid of the last request, and the operations that await a reply, at their xid modulo the length.
	xid         int32
	operations  [maxDepth]int32
	outstanding int
	// The body of the last reply, valid until the next one is read.
	body []byte
}

// open starts a session whose reads see all earlier writes.
func open(address string) (*session, error) {
	s := &session{in: bufio.NewReaderSize(nil, maxReply)}
	if err := s.connect(address, sessionTimeout); err != nil {
		return nil, err
	}
	s.request(opSync, func() { s.bytes([]byte("/")) })
	return s, s.drain()
}

// connect starts the session, or resumes it and forgets its outstanding requests.
func (s *session) connect(address string, timeout time.Duration) error {
	if s.conn != nil {
		s.conn.Close()
	}
	conn, err := net.DialTimeout("tcp", address, timeout)
	if err != nil {
		return lost(err)
	}
	s.conn, s.out, s.outstanding = conn, s.out[:0], 0
	s.in.Reset(conn)
	s.frame(func() {
		s.int(0) // protocol version
		s.out = binary.BigEndian.AppendUint64(s.out, uint64(s.lastZxid))
		s.int(int32(sessionTimeout.Milliseconds()))
		s.out = binary.BigEndian.AppendUint64(s.out, s.id)
		s.bytes(s.password[:])
		s.bool(false) // read-only
	})
	if err := s.flush(timeout); err != nil {
		return err
	}
	reply, err := s.readFrame()
	if err != nil {
		return err
	}
	if len(reply) < 36 || intAt(reply, 4) <= 0 {
		return fmt.Errorf("%s refused the session", address)
	}
	s.id = binary.BigEndian.Uint64(reply[8:])
	copy(s.password[:], reply[20:])
	return nil
}

func (s *session) close() error {
	defer s.conn.Close()
	s.request(opClose, func() {})
	return s.drain()
}

func (s *session) int(value int32) { s.out = binary.BigEndian.AppendUint32(s.out, uint32(value)) }

func (s *session) bool(value bool) {
	if value {
		s.out = append(s.out, 1)
	} else {
		s.out = append(s.out, 0)
	}
}

func (s *session) bytes(value []byte) {
	s.int(int32(len(value)))
	s.out = append(s.out, value...)
}

func (s *session) frame(content func()) {
	start := len(s.out)
	s.int(0)
	content()
	binary.BigEndian.PutUint32(s.out[start:], uint32(len(s.out)-start-4))
}

func (s *session) request(operation int32, body func()) {
	s.xid++
	s.operations[s.xid%maxDepth] = operation
	s.outstanding++
	s.frame(func() {
		s.int(s.xid)
		s.int(operation)
		body()
	})
}

func (s *session) createBody(path, data []byte, mode int32) {
	s.bytes(path)
	s.bytes(data)
	s.int(1) // ACL entries
	s.int(allPermissions)
	s.bytes([]byte("world"))
	s.bytes([]byte("anyone"))
	s.int(mode)
}

func (s *session) deleteBody(path []byte) {
	s.bytes(path)
	s.int(anyVersion)
}

func (s *session) create(path, data []byte, mode int32) {
	s.request(opCreate, func() { s.createBody(path, data, mode) })
}

func (s *session) delete(path []byte) { s.request(opDelete, func() { s.deleteBody(path) }) }

func (s *session) setData(path, data []byte) {
	s.request(opSetData, func() {
		s.bytes(path)
		s.bytes(data)
		s.int(anyVersion)
	})
}

// read queues a getData or getChildren without a watch.
func (s *session) read(operation int32, path []byte) {
	s.request(operation, func() {
		s.bytes(path)
		s.bool(false)
	})
}

// multi queues a transaction of one kind of operation, with a body for each number in [from, to).
func (s *session) multi(operation int32, from, to int, body func(int)) {
	header := func(operation int32, done bool) {
		s.int(operation)
		s.bool(done)
		s.int(-1)
	}
	s.request(opMulti, func() {
		for number := from; number < to; number++ {
			header(operation, false)
			body(number)
		}
		header(-1, true)
	})
}

func (s *session) flush(timeout time.Duration) error {
	if err := s.conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return lost(err)
	}
	if len(s.out) == 0 {
		return nil
	}
	_, err := s.conn.Write(s.out)
	s.out = s.out[:0]
	return lost(err)
}

func (s *session) readFrame() ([]byte, error) {
	prefix, err := s.in.Peek(4)
	if err != nil {
		return nil, lost(err)
	}
	length := int(intAt(prefix, 0))
	if length < replyHeader || length > maxReply-4 {
		return nil, fmt.Errorf("a reply of %d bytes", length)
	}
	frame, err := s.in.Peek(4 + length)
	if err != nil {
		return nil, lost(err)
	}
	_, err = s.in.Discard(len(frame))
	return frame[4:], err
}

// receive reads the reply to the oldest outstanding request, which must have succeeded.
func (s *session) receive() error {
	reply, err := s.readFrame()
	if err != nil {
		return err
	}
	s.outstanding--
	xid := s.xid - int32(s.outstanding)
	operation := s.operations[xid%maxDepth]
	s.lastZxid = max(s.lastZxid, int64(binary.BigEndian.Uint64(reply[4:])))
	s.body = reply[replyHeader:]
	switch {
	case intAt(reply, 0) != xid:
		return fmt.Errorf("a reply to request %d instead of %d", intAt(reply, 0), xid)
	case intAt(reply, 12) != 0:
		return fmt.Errorf("operation %d failed with error %d", operation, intAt(reply, 12))
	// The header of a failed multi reports success, but each of its results has the type -1.
	case operation == opMulti && (len(s.body) < 4 || intAt(s.body, 0) == -1):
		return errors.New("a multi failed")
	case operation == opGetData && len(s.body) != 4+valueBytes+statBytes,
		operation == opSetData && len(s.body) != statBytes,
		operation == opGetChildren && len(s.body) < 4:
		return fmt.Errorf("operation %d returned %d bytes", operation, len(s.body))
	}
	return nil
}

// drain sends the queued requests and waits for all replies.
func (s *session) drain() error {
	return s.pipeline(1, func() bool { return false })
}

// pipeline keeps `depth` requests outstanding until `next`, which queues one, returns false.
func (s *session) pipeline(depth int, next func() bool) error {
	for more := true; ; {
		for more && s.outstanding < depth {
			more = next()
		}
		if s.outstanding == 0 {
			return nil
		}
		if err := s.flush(sessionTimeout); err != nil {
			return err
		}
		// Replies that arrived together are replaced with one system call.
		for first := true; first || s.outstanding > 0 && s.in.Buffered() > 0; first = false {
			if err := s.receive(); err != nil {
				return err
			}
		}
	}
}

// repeat pipelines `count` requests, which `request` queues by number.
func (s *session) repeat(count, depth int, request func(int)) error {
	number := 0
	return s.pipeline(depth, func() bool {
		if number == count {
			return false
		}
		request(number)
		number++
		return true
	})
}

func intAt(bytes []byte, offset int) int32 { return int32(binary.BigEndian.Uint32(bytes[offset:])) }

func lost(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", errConnection, err)
}
