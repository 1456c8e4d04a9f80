package transport

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// held is a connection whose writes wait in a buffer once hold is set.
type held struct {
	*net.TCPConn
	hold bool
	bytes.Buffer
}

func (h *held) Read(p []byte) (int, error) { return h.TCPConn.Read(p) }
func (h *held) Write(p []byte) (int, error) {
	if h.hold {
		return h.Buffer.Write(p)
	}
	return h.TCPConn.Write(p)
}

// connect returns a server whose first bytes were read beforehand, and its client.
func connect(t *testing.T, version uint16) (*Conn, *tls.Conn, *held) {
	public, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{DNSNames: []string{"a"}, NotAfter: time.Now().Add(time.Hour)}
	der := must(x509.CreateCertificate(rand.Reader, template, template, public, key))
	cfg := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, RootCAs: x509.NewCertPool(),
		ServerName: "a", MaxVersion: version,
	}
	cfg.RootCAs.AddCert(must(x509.ParseCertificate(der)))

	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	wire := &held{TCPConn: must(net.Dial("tcp", l.Addr().String())).(*net.TCPConn)}
	tcp := must(l.Accept()).(*net.TCPConn)
	for _, c := range []net.Conn{wire, tcp} {
		c.SetDeadline(time.Now().Add(30 * time.Second))
		t.Cleanup(func() { c.Close() })
	}
	client := tls.Client(wire, cfg)
	done := make(chan error)
	go func() { done <- client.Handshake() }()
	first := make([]byte, 3)
	must(io.ReadFull(tcp, first))
	server := Server(tcp, first, cfg)
	if err := errors.Join(server.HandshakeContext(t.Context()), <-done); err != nil {
		t.Fatal(err)
	}
	return server, client, wire
}

func TestRecordsMayBeSplitAnywhere(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		server, client, wire := connect(t, version)
		s := SocketOf(server)
		p := make([]byte, 4)
		wire.hold = true
		for split := 0; ; split++ {
			io.WriteString(client, "hello, ")
			io.WriteString(client, "world")
			records := wire.Next(wire.Len())
			if split > len(records) {
				break
			}
			var got []byte
			wire.TCPConn.Write(records[:split])
			s.Raw.Control(func(fd uintptr) {
				s.Peek(fd)
				for s.Buffered() {
					n, _ := s.Receive(fd, p)
					got = append(got, p[:n]...)
				}
				// Nothing was buffered, so the socket has all that is still to come.
				if len(got) != 0 && len(got) != 7 && len(got) != 12 {
					t.Errorf("split at %d: %q is not all of the records", split, got)
				}
			})
			wire.TCPConn.Write(records[split:])
			got = append(got, must(io.ReadAll(io.LimitReader(server, int64(12-len(got)))))...)
			if string(got) != "hello, world" {
				t.Fatalf("split at %d: got %q", split, got)
			}
		}
	}
}

func TestSendDoesNotBlockOnAFullSocket(t *testing.T) {
	server, client, _ := connect(t, tls.VersionTLS13)
	s := SocketOf(server)
	part := make([]byte, 100_000)
	rand.Read(part)
	var want []byte
	for err := error(nil); err != ErrAgain; {
		var n int
		s.Raw.Control(func(fd uintptr) { n, err = s.Send(fd, part) })
		want = append(want, part[:n]...)
		if err != nil && err != ErrAgain {
			t.Fatal(err)
		}
	}
	if err := server.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %d bytes of %d, or others: %v", len(got), len(want), err)
	}
	io.WriteString(client, "still open")
	client.Close()
	if got, err := io.ReadAll(server); err != nil || string(got) != "still open" {
		t.Errorf("after a half-close: %q, %v", got, err)
	}
}

func TestReadContinuesAfterATimeout(t *testing.T) {
	server, client, _ := connect(t, tls.VersionTLS13)
	p := make([]byte, 10)
	server.SetReadDeadline(time.Now().Add(time.Millisecond))
	if _, err := server.Read(p); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal(err)
	}
	server.SetReadDeadline(time.Time{})
	io.WriteString(client, "late")
	if n, err := server.Read(p); string(p[:n]) != "late" {
		t.Errorf("got %q, %v", p[:n], err)
	}
}

func TestTruncationIsAnError(t *testing.T) {
	server, client, wire := connect(t, tls.VersionTLS13)
	wire.hold = true
	io.WriteString(client, "hello")
	wire.TCPConn.Write(wire.Next(wire.Len() - 1))
	wire.CloseWrite()
	if got, err := io.ReadAll(server); err != io.ErrUnexpectedEOF {
		t.Errorf("half a record: %q, %v", got, err)
	}
	Abort(server)
	server.Close()
	if _, err := io.ReadAll(client); err == nil {
		t.Error("an aborted connection ends like a complete one")
	}
}
