package wire

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"iter"
	"math"
	"slices"
	"sync"

	"golang.zx2c4.com/wireguard/replay"
)

// Kind is the first byte of a datagram or frame. Its upper half is the protocol
// version.
type Kind uint8

// The kinds of messages.
const (
	Hello Kind = 0x10 + iota
	Welcome
	Data     // A WireGuard datagram.
	Handover // Data for a transit node to pass on: within its cluster or, from a link, as a hub.
	Ping
	Pong
	Reach // A transit node's links have changed. On a link, see routes.go.
	Close
	Padding // Test traffic, only for a hub that has sent a PongBody.
	Relayed // Data from a cluster's hub, only on a link that has sent a RouteQuery.
)

// HeaderSize is the size of a frame without its payload.
const HeaderSize = 48

// Offsets in a frame.
const (
	atPeer    = 1
	atSrcSlot = 2
	atDstSlot = 3
	atSession = 4
	atCounter = 8
	atSrc     = 16
	atDst     = 24
	atTag     = 32
)

// Header holds the fields of a frame that do not depend on the session.
type Header struct {
	Kind Kind
	// Peer is the ID of the other cluster, between a node and its transit nodes.
	// On a link, the key determines the cluster. Only Handover and Relayed use the
	// field there, for the hub's ID of the cluster behind it.
	Peer             uint8
	SrcSlot, DstSlot uint8
	Src, Dst         NodeID
}

// Parse decodes a frame's header without authenticating it.
func Parse(frame []byte) (h Header, session uint32, ok bool) {
	if len(frame) < HeaderSize {
		return Header{}, 0, false
	}
	h = Header{
		Kind: Kind(frame[0]), Peer: frame[atPeer], SrcSlot: frame[atSrcSlot], DstSlot: frame[atDstSlot],
		Src: NodeID(binary.BigEndian.Uint64(frame[atSrc:])), Dst: NodeID(binary.BigEndian.Uint64(frame[atDst:])),
	}
	if h.Kind < Data || h.Kind > Relayed || h.SrcSlot > 1 || h.DstSlot > 1 {
		return Header{}, 0, false
	}
	return h, binary.BigEndian.Uint32(frame[atSession:]), true
}

func (h Header) put(frame []byte, session uint32, counter uint64) {
	frame[0], frame[atPeer], frame[atSrcSlot], frame[atDstSlot] = byte(h.Kind), h.Peer, h.SrcSlot, h.DstSlot
	binary.BigEndian.PutUint32(frame[atSession:], session)
	binary.BigEndian.PutUint64(frame[atCounter:], counter)
	binary.BigEndian.PutUint64(frame[atSrc:], uint64(h.Src))
	binary.BigEndian.PutUint64(frame[atDst:], uint64(h.Dst))
}

// HasDatagram reports whether the payload is a WireGuard datagram.
func (h Header) HasDatagram() bool { return h.Kind == Data || h.Kind == Handover || h.Kind == Relayed }

// Run is a sequence of frames of Size bytes each, except that the last may be
// shorter. It is the layout of UDP GSO and GRO, so a relay rewrites the headers
// in place and forwards a run with one system call.
type Run struct {
	Bytes []byte
	Size  int
}

// Single returns a run of one frame with room for the header.
func Single(payload []byte) Run {
	frame := append(make([]byte, HeaderSize, HeaderSize+len(payload)), payload...)
	return Run{frame, len(frame)}
}

// All yields each frame and its offset.
func (r Run) All() iter.Seq2[int, []byte] {
	return func(yield func(int, []byte) bool) {
		for at := 0; at < len(r.Bytes); at += r.Size {
			if !yield(at, r.Bytes[at:min(at+r.Size, len(r.Bytes))]) {
				return
			}
		}
	}
}

// Len returns the number of frames.
func (r Run) Len() int { return (len(r.Bytes) + r.Size - 1) / r.Size }

// innerTag is how many bytes at the end of a long WireGuard datagram the tag covers.
// They are WireGuard's own tag, which authenticates the rest end to end.
const innerTag = 16

// largestHandshake is the size of WireGuard's initiation. Handshakes normally end in
// zeros. They are recognized by their size, which unlike their type is authenticated.
const largestHandshake = 148

// mac computes GMAC tags. Its buffers avoid an allocation per frame.
type mac struct {
	gcm   cipher.AEAD
	nonce [12]byte
	short [atTag + largestHandshake]byte
}

func newMAC(key [32]byte) mac {
	block, err := aes.NewCipher(key[:16])
	if err != nil {
		panic(err) // Only a wrong key size fails.
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		panic(err)
	}
	return mac{gcm: gcm}
}

// load sets the nonce, which is the frame's length and counter, and returns the
// authenticated data.
func (m *mac) load(h Header, frame []byte) []byte {
	binary.BigEndian.PutUint32(m.nonce[:], uint32(len(frame)))
	*(*[8]byte)(m.nonce[4:]) = [8]byte(frame[atCounter:])
	covered := frame[HeaderSize:]
	if !h.HasDatagram() {
		return slices.Concat(frame[:atTag], covered)
	}
	if len(covered) > largestHandshake {
		covered = covered[len(covered)-innerTag:]
	}
	*(*[atTag]byte)(m.short[:]) = [atTag]byte(frame)
	return append(m.short[:atTag], covered...)
}

// Sealer authenticates the frames that one end of a session sends. It is safe
// for concurrent use.
type Sealer struct {
	mu      sync.Mutex
	mac     mac
	index   uint32
	counter uint64
}

// Seal writes the header of every frame in a run.
func (s *Sealer) Seal(h Header, run Run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, frame := range run.All() {
		h.put(frame, s.index, s.counter)
		s.counter++
		covered := s.mac.load(h, frame)
		s.mac.gcm.Seal(frame[atTag:atTag], s.mac.nonce[:], nil, covered)
	}
}

// Errors of Opener.Open.
var (
	ErrForged   = errors.New("wrong tag")
	ErrReplayed = errors.New("replayed frame")
)

// Opener verifies the frames that one end of a session receives. It is not safe
// for concurrent use.
type Opener struct {
	mac  mac
	seen replay.Filter
}

// Open verifies a frame whose header Parse returned as h.
func (o *Opener) Open(h Header, frame []byte) error {
	covered := o.mac.load(h, frame)
	if _, err := o.mac.gcm.Open(nil, o.mac.nonce[:], frame[atTag:HeaderSize], covered); err != nil {
		return ErrForged
	}
	if !o.seen.ValidateCounter(binary.BigEndian.Uint64(frame[atCounter:]), math.MaxUint64) {
		return ErrReplayed
	}
	return nil
}
