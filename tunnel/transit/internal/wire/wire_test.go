package wire

import (
	"bytes"
	"errors"
	"slices"
	"testing"
)

var testKey = LinkKey([]byte("secret"), "west")

// fixedSession returns the same session every time, so that a fuzzer's corpus
// stays meaningful.
func fixedSession() (*Sealer, *Opener) {
	hello := &Handshake{byte(Hello)}
	welcome := &Handshake{byte(Welcome)}
	sealer, _ := NewSession(testKey, hello, welcome, true)
	_, opener := NewSession(testKey, hello, welcome, false)
	return sealer, opener
}

func open(o *Opener, frame []byte) error {
	h, _, ok := Parse(frame)
	if !ok {
		return errRecord
	}
	return o.Open(h, frame)
}

func TestTagCoversAllThatWireGuardDoesNot(t *testing.T) {
	for _, k := range []Kind{Data, Ping} {
		sealer, opener := fixedSession()
		frame := Single(make([]byte, 100))
		sealer.Seal(Header{Kind: k, Peer: 2, Src: 3, Dst: 4}, frame)
		for i := range frame.Bytes {
			if k == Data && i >= HeaderSize && i < len(frame.Bytes)-innerTag {
				continue
			}
			changed := bytes.Clone(frame.Bytes)
			changed[i] ^= 1
			if open(opener, changed) == nil {
				t.Errorf("kind %#x: a frame with byte %d changed is accepted", k, i)
			}
		}
		if open(opener, append(bytes.Clone(frame.Bytes), 0)) == nil {
			t.Errorf("kind %#x: a longer frame is accepted", k)
		}
		if err := open(opener, frame.Bytes); err != nil {
			t.Errorf("kind %#x: %v", k, err)
		}
		if err := open(opener, frame.Bytes); !errors.Is(err, ErrReplayed) {
			t.Errorf("kind %#x: a replay gives %v", k, err)
		}
	}
}

func TestCorruptedHandshakeDoesNotDisplaceTheOriginal(t *testing.T) {
	hello := NewHello(testKey, 1, Greeting{})
	welcome := NewWelcome(testKey, hello, 2, Greeting{})
	sealer, _ := NewSession(testKey, hello, welcome, true)
	_, opener := NewSession(testKey, hello, welcome, false)
	for _, size := range []int{148, 92, 64} { // initiation, response and cookie reply
		frame := Single(make([]byte, size))
		sealer.Seal(Header{Kind: Data}, frame)
		for i := range frame.Bytes {
			changed := bytes.Clone(frame.Bytes)
			changed[i] ^= 1
			if open(opener, changed) == nil {
				t.Errorf("%d bytes: a frame with byte %d changed is accepted", size, i)
			}
		}
		if err := open(opener, frame.Bytes); err != nil {
			t.Errorf("%d bytes: the original: %v", size, err)
		}
	}
	oldHello := *hello
	oldWelcome := *welcome
	oldHello[atFlags] = 0
	oldWelcome[atFlags] = 0
	if oldHello.Verify(testKey, nil) || oldWelcome.Verify(testKey, hello) {
		t.Error("a handshake is accepted after its flags were cleared")
	}
}

func TestReflectionFails(t *testing.T) {
	hello := NewHello(testKey, 1, Greeting{Node: "node1"})
	if hello.Verify(LinkKey([]byte("secret"), "east"), nil) {
		t.Error("a hello is accepted as the other cluster's")
	}
	welcome := NewWelcome(testKey, hello, 2, Greeting{})
	if !welcome.Verify(testKey, hello) || welcome.Verify(testKey, NewHello(testKey, 1, Greeting{Node: "node1"})) {
		t.Error("a welcome must be valid for its own hello only")
	}
	sealer, opener := NewSession(testKey, hello, welcome, true)
	frame := Single(nil)
	sealer.Seal(Header{Kind: Close}, frame)
	if open(opener, frame.Bytes) == nil {
		t.Error("a frame is accepted by its sender")
	}
}

// FuzzDatagram checks that nothing is accepted that differs from the one sealed
// frame in an authenticated byte.
func FuzzDatagram(f *testing.F) {
	sealer, _ := fixedSession()
	valid := Single(bytes.Repeat([]byte{7}, innerTag))
	sealer.Seal(Header{Kind: Data, Src: 1, Dst: 2}, valid)
	hello := &Handshake{byte(Hello)}
	copy(hello[atMAC:], hello.mac(testKey, nil))
	f.Add(valid.Bytes)
	f.Add(hello[:])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, datagram []byte) {
		if _, opener := fixedSession(); open(opener, datagram) == nil != bytes.Equal(datagram, valid.Bytes) {
			t.Errorf("wrong verdict on the frame %x", datagram)
		}
		if h, ok := AsHandshake(datagram); ok {
			if len(h.Greeting().Node) > atMAC-atName || h.Verify(testKey, nil) != (*h == *hello) {
				t.Errorf("wrong verdict on the handshake %x", datagram)
			}
		}
	})
}

// FuzzRecord checks that every accepted record can be sealed and encoded again,
// as a relay does.
func FuzzRecord(f *testing.F) {
	f.Add(AppendRecord(nil, Header{Kind: Data, Dst: 9}, Run{make([]byte, 260), 100}))
	f.Add(AppendRecord(nil, Header{Kind: Ping}, Single([]byte("12345678"))))
	f.Add([]byte{0, 50, 0, 0})
	buf := make([]byte, MaxRun)
	again := make([]byte, MaxRun)
	f.Fuzz(func(t *testing.T, stream []byte) {
		h, run, err := ReadRecord(bytes.NewReader(stream), buf)
		if err != nil {
			return
		}
		h2, run2, err := ReadRecord(bytes.NewReader(AppendRecord(nil, h, run)), again)
		if err != nil || h2 != h || run2.Size != run.Size || len(run2.Bytes) != len(run.Bytes) {
			t.Fatalf("%+v came back as %+v, %v", h, h2, err)
		}
		sealer, opener := fixedSession()
		sealer.Seal(h, run)
		for at, frame := range run.All() {
			if err := open(opener, frame); err != nil ||
				!slices.Equal(frame[HeaderSize:], run2.Bytes[at+HeaderSize:at+len(frame)]) {
				t.Fatalf("the frame at %d: %v", at, err)
			}
		}
	})
}

func FuzzRequest(f *testing.F) {
	var valid bytes.Buffer
	if err := WriteMessage(&valid, Request{Purpose: ForStream, Service: "etcd"}); err != nil {
		f.Fatal(err)
	}
	f.Add(valid.Bytes())
	f.Add([]byte{0xff, 0xff})
	f.Fuzz(func(t *testing.T, stream []byte) {
		r := bytes.NewReader(stream)
		_ = ReadMessage(r, new(Request))
		if read := len(stream) - r.Len(); read > 2+maxMessage {
			t.Errorf("read %d bytes", read)
		}
		KeyIDOf(string(stream))
	})
}
