package e2e

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"causeway/clustermesh/gossip"
)

// These are from memberlist's wire format.
const (
	memberlistLabel  = 244 // starts a packet or a request, before the label's length
	memberlistStream = 5   // the type and length of an encrypted message on a stream
)

// gossipCapture records the mesh gossip that a cluster's nodes receive over IPv4.
type gossipCapture struct {
	*mesh
	cluster string
	taps    []*tap
	// earlier has the keys from when the capture began. A cluster that joins a mesh
	// replaces its own.
	earlier []cipher.AEAD

	mu      sync.Mutex
	packets [][]byte
	streams map[string]*capturedStream // by addresses and ports
}

// capturedStream is one direction of a TCP connection.
type capturedStream struct {
	first    uint32
	segments map[uint32][]byte // by offset
}

func (m *mesh) captureGossip(cluster string) *gossipCapture {
	m.Helper()
	c := &gossipCapture{mesh: m, cluster: cluster, streams: map[string]*capturedStream{}}
	c.earlier = c.keys()
	for _, node := range m.nodesOf(cluster) {
		tap, err := newTap(m.bed.Internals().NodeNS(cluster, node), c.add)
		m.inject(err)
		c.taps = append(c.taps, tap)
	}
	m.Cleanup(c.stop)
	return c
}

func (c *gossipCapture) add(packet []byte) {
	const meshPort = 7957
	if len(packet) < 28 || packet[0] != 0x45 {
		return
	}
	l4 := packet[20:]
	if binary.BigEndian.Uint16(l4) != meshPort && binary.BigEndian.Uint16(l4[2:]) != meshPort {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch connection := string(packet[12:24]); packet[9] {
	case unix.IPPROTO_UDP:
		c.packets = append(c.packets, slices.Clone(l4[8:]))
	case unix.IPPROTO_TCP:
		const syn = 2
		sequence := binary.BigEndian.Uint32(l4[4:])
		payload := l4[4*int(l4[12]>>4):]
		switch s := c.streams[connection]; {
		case l4[13]&syn != 0:
			c.streams[connection] = &capturedStream{sequence + 1, map[uint32][]byte{}}
		case s != nil && len(payload) > 0:
			s.segments[sequence-s.first] = slices.Clone(payload)
		}
	}
}

func (s *capturedStream) bytes() (data []byte) {
	for _, offset := range slices.Sorted(maps.Keys(s.segments)) {
		if seen := len(data) - int(offset); seen >= 0 && seen < len(s.segments[offset]) {
			data = append(data, s.segments[offset][seen:]...)
		}
	}
	return data
}

func (c *gossipCapture) stop() {
	for _, tap := range c.taps {
		if missed, err := tap.stop(); err != nil || missed > 0 {
			c.Errorf("the capture missed %d packets: %v", missed, err)
		}
	}
	c.taps = nil
}

// keys returns the gossip keys that the cluster holds.
func (c *gossipCapture) keys() (keys []cipher.AEAD) {
	text, err := os.ReadFile(c.bed.Internals().Path(c.cluster, "node1", "gossip.key"))
	c.inject(err)
	for line := range strings.Lines(string(text)) {
		if key, err := gossip.ParseKey(line); err == nil {
			block, err := aes.NewCipher(key)
			c.inject(err)
			aead, err := cipher.NewGCM(block)
			c.inject(err)
			keys = append(keys, aead)
		}
	}
	return keys
}

// decrypt returns the plaintext of all that was captured so far, and the number of
// packets and of messages on streams. It fails the test if it cannot decrypt one.
func (c *gossipCapture) decrypt() (plain string, packets, messages int) {
	c.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	var out, label []byte
	keys := append(c.keys(), c.earlier...)
	open := func(data, authenticated []byte) {
		for _, key := range keys {
			// A version precedes the nonce.
			if text, err := key.Open(out, data[1:13], data[13:], authenticated); err == nil {
				out = text
				return
			}
		}
		c.Errorf("the keys of %s do not decrypt its gossip with the header %q: %x", c.cluster, authenticated, data)
	}
	withoutLabel := func(data []byte) []byte {
		if len(data) < 2 || data[0] != memberlistLabel || len(data) < 2+int(data[1]) {
			return data
		}
		label = data[2 : 2+int(data[1])]
		return data[2+len(label):]
	}
	for _, packet := range c.packets {
		if len(packet) == 0 || packet[0] != memberlistLabel {
			out = append(out, packet...) // a probe of the port
			continue
		}
		data := withoutLabel(packet)
		open(data, label)
		packets++
	}
	for _, s := range c.streams {
		for data := withoutLabel(s.bytes()); len(data) > memberlistStream && label != nil; messages++ {
			end := memberlistStream + int(binary.BigEndian.Uint32(data[1:]))
			if end > len(data) {
				break // in transit
			}
			open(data[memberlistStream:end], slices.Concat(data[:memberlistStream], label))
			data = data[end:]
		}
	}
	return string(out), packets, messages
}

// await waits until the plaintext has all the texts.
func (c *gossipCapture) await(texts ...string) {
	c.Helper()
	c.eventually("the gossip that "+c.cluster+" receives", func() string {
		plain, _, _ := c.decrypt()
		for _, text := range texts {
			if !strings.Contains(plain, text) {
				return "it lacks " + text
			}
		}
		return ""
	})
}

// awaitSync waits for another state sync, in which members repeat what was missed.
func (c *gossipCapture) awaitSync() {
	c.Helper()
	_, _, before := c.decrypt()
	c.eventually("a state sync with "+c.cluster, func() string {
		if _, _, now := c.decrypt(); now < before+2 {
			return "there was none"
		}
		return ""
	})
}
