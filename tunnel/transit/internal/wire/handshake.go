package wire

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"
)

// HandshakeSize is the size of both handshake messages, so that a response is
// never larger than its request.
const HandshakeSize = 112

// Offsets in a handshake message.
const (
	atRelays = 1
	atSlot   = 2
	atFlags  = 3
	atIndex  = 4
	atKey    = 8 // In a welcome, the hello's index.
	atNonce  = 16
	atName   = 32
	atMAC    = 96
)

// AnySlot in a Greeting requests the datagrams that no session for a particular
// WireGuard slot takes.
const AnySlot = 2

// Greeting describes one end of a connection to the other.
type Greeting struct {
	Node string `json:"node,omitempty"`
	// Relays is the number of transit nodes in the sender's cluster.
	Relays uint8 `json:"relays,omitempty"`
	// Slot is the WireGuard slot that a node's session receives for.
	Slot uint8 `json:"-"`
	// Hubs is [AnnouncesHubs] from a transit node. It is sent only over TLS.
	Hubs bool `json:"hubs,omitempty"`
}

// Handshake is a hello or a welcome.
type Handshake [HandshakeSize]byte

// AsHandshake returns a datagram as a handshake message, not yet authenticated.
func AsHandshake(b []byte) (*Handshake, bool) {
	if len(b) != HandshakeSize || (Kind(b[0]) != Hello && Kind(b[0]) != Welcome) {
		return nil, false
	}
	return (*Handshake)(b), true
}

// NewHello starts a session, whose frames to the dialer will carry index.
func NewHello(key Key, index uint32, g Greeting) *Handshake {
	h := newHandshake(Hello, index, g)
	copy(h[atKey:], key.ID[:])
	copy(h[atNonce:], new(NewStamp(time.Now()))[:])
	copy(h[atMAC:], h.mac(key, nil))
	return h
}

// NewWelcome accepts a hello.
func NewWelcome(key Key, hello *Handshake, index uint32, g Greeting) *Handshake {
	h := newHandshake(Welcome, index, g)
	binary.BigEndian.PutUint32(h[atKey:], hello.Index())
	_, _ = rand.Read(h[atNonce:atName]) // It never fails.
	copy(h[atMAC:], h.mac(key, hello))
	return h
}

func newHandshake(kind Kind, index uint32, g Greeting) *Handshake {
	h := &Handshake{0: byte(kind), atRelays: g.Relays, atSlot: g.Slot, atFlags: flagWholeHandshakes}
	binary.BigEndian.PutUint32(h[atIndex:], index)
	copy(h[atName:atMAC], g.Node)
	return h
}

func (h *Handshake) mac(key Key, hello *Handshake) []byte {
	mac := hmac.New(sha256.New, key.secret[:])
	mac.Write(h[:atMAC])
	if hello != nil {
		mac.Write(hello[:])
	}
	return mac.Sum(nil)[:HandshakeSize-atMAC]
}

// Verify authenticates a hello or, if hello is not nil, the welcome for it.
func (h *Handshake) Verify(key Key, hello *Handshake) bool {
	return hmac.Equal(h[atMAC:], h.mac(key, hello))
}

// Kind is Hello or Welcome.
func (h *Handshake) Kind() Kind { return Kind(h[0]) }

// Index is the session index that the sender chose for frames sent to it.
func (h *Handshake) Index() uint32 { return binary.BigEndian.Uint32(h[atIndex:]) }

// KeyID returns a hello's key.
func (h *Handshake) KeyID() KeyID { return KeyID(h[atKey:atNonce]) }

// Stamp returns a hello's nonce.
func (h *Handshake) Stamp() Stamp { return Stamp(h[atNonce:atName]) }

// Answers returns the index of the hello that a welcome responds to.
func (h *Handshake) Answers() uint32 { return binary.BigEndian.Uint32(h[atKey:]) }

// Greeting returns the sender's description.
func (h *Handshake) Greeting() Greeting {
	name, _, _ := bytes.Cut(h[atName:atMAC], []byte{0})
	return Greeting{Node: string(name), Relays: h[atRelays], Slot: h[atSlot]}
}

// NewSession returns one end of the session that two handshake messages create.
func NewSession(key Key, hello, welcome *Handshake, dialer bool) (*Sealer, *Opener) {
	salt := slices.Concat(hello[:], welcome[:])
	out := "dialer"
	in := "listener"
	index := welcome.Index()
	if !dialer {
		out, in, index = in, out, hello.Index()
	}
	return &Sealer{mac: newMAC(derive(key.secret[:], salt, out)), index: index},
		&Opener{mac: newMAC(derive(key.secret[:], salt, in))}
}
