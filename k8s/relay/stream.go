package relay

import (
	"bytes"
	"compress/flate"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/crypto/nacl/box"
)

const (
	// partSize is the maximum size of a part in bytes, before compression.
	// Base64 adds a third, and etcd limits an object to 1.5 MiB.
	partSize = 512 << 10
	// batchDelay is how long to wait for more data for a part, and for a part
	// that can carry an acknowledgement.
	batchDelay = 5 * time.Millisecond
)

// keys holds one end's encryption keys.
type keys struct {
	public, private *[32]byte
	shared          [32]byte
	isClient        bool // true for the client
}

func newKeys(isClient bool) (*keys, error) {
	public, private, err := box.GenerateKey(rand.Reader)
	return &keys{public: public, private: private, isClient: isClient}, err
}

// deriveShared derives the shared key from the peer's public key.
func (k *keys) deriveShared(other []byte) error {
	if len(other) != 32 {
		return errors.New("the remote end sent no key")
	}
	box.Precompute(&k.shared, (*[32]byte)(other), k.private)
	return nil
}

// nonce returns a nonce that is unique to a part and direction.
func nonce(part int, fromClient bool) *[24]byte {
	n := new([24]byte)
	binary.BigEndian.PutUint64(n[:], uint64(part))
	if fromClient {
		n[23] = 1
	}
	return n
}

func (k *keys) seal(part int, data []byte) []byte {
	var small bytes.Buffer
	w, _ := flate.NewWriter(&small, flate.DefaultCompression) // The level is valid.
	_, _ = w.Write(data)                                      // Writing to a buffer cannot fail.
	_ = w.Close()
	return box.SealAfterPrecomputation(nil, small.Bytes(), nonce(part, k.isClient), &k.shared)
}

func (k *keys) open(part int, sealed []byte) ([]byte, error) {
	small, ok := box.OpenAfterPrecomputation(nil, sealed, nonce(part, !k.isClient), &k.shared)
	if !ok {
		return nil, fmt.Errorf("part %d failed authentication", part)
	}
	data, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(small)), partSize+1))
	if err == nil && len(data) > partSize {
		err = errors.New("it is too long")
	}
	if err != nil {
		return nil, fmt.Errorf("part %d: %w", part, err)
	}
	return data, nil
}

// putFunc writes one end's half; see session.patch for keepData.
type putFunc func(ctx context.Context, h half, keepData bool) error

// end is one end of a connection.
type end struct {
	keys    *keys
	ownHalf half
	// peerHalf delivers the peer's half. deleted is closed when the object is
	// deleted.
	peerHalf <-chan half
	deleted  <-chan struct{}
	put      putFunc
	// maxPart is the most that this end sends at once, up to partSize.
	maxPart int
}

// relay relays data between local and the peer until either closes.
func (e *end) relay(ctx context.Context, local net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer local.Close()
	outgoing := make(chan []byte)
	go readParts(ctx, local, e.maxPart, outgoing)
	started := time.Now()
	beat := time.NewTicker(heartbeatInterval)
	defer beat.Stop()
	var (
		theirs half
		given  chan error       // non-nil while a part is being written to local
		due    <-chan time.Time // fires when an acknowledgement is due
		heard  = time.Now()
		stored int // bytes of this end's data in the object
	)
	for {
		next := outgoing
		if theirs.Got < e.ownHalf.Part {
			next = nil
		}
		write := false
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-e.deleted:
			return nil
		case h := <-e.peerHalf:
			// The watch also reports this end's own writes, and may repeat old
			// versions. Neither shows that the peer is alive.
			if !h.after(theirs) {
				continue
			}
			theirs = h
			heard = time.Now()
			if stored > objectOverhead && theirs.Got == e.ownHalf.Part {
				due = time.After(batchDelay) // Or later versions would store it again.
			}
		case data, ok := <-next:
			e.ownHalf.Ended = !ok
			if ok {
				e.ownHalf.Part++
				e.ownHalf.Data = e.keys.seal(e.ownHalf.Part, data)
				stored = len(e.ownHalf.Data)
			}
			write = true
		case err := <-given:
			if err != nil {
				return nil // Local has hung up.
			}
			given = nil
			e.ownHalf.Got++
			due = time.After(batchDelay)
		case <-due:
			write = true
		case now := <-beat.C:
			if now.Sub(heard) > peerTimeout {
				return errors.New("the remote end has disconnected")
			}
			write = true
		}
		if write {
			due = nil
			// Counting time keeps both ends' beats in step even if writes are
			// throttled, which the admission policy requires.
			e.ownHalf.Beat = int(time.Since(started) / heartbeatInterval)
			inFlight := theirs.Got < e.ownHalf.Part
			if !inFlight {
				stored = 0
			}
			if err := e.put(ctx, e.ownHalf, inFlight); err != nil || e.ownHalf.Ended {
				return err
			}
			e.ownHalf.Data = nil // The object has it.
			beat.Reset(heartbeatInterval)
		}
		switch {
		case given != nil:
		case theirs.Part > e.ownHalf.Got+1:
			return fmt.Errorf("part %d was lost", e.ownHalf.Got+1)
		case theirs.Part > e.ownHalf.Got:
			data, err := e.keys.open(theirs.Part, theirs.Data)
			if err != nil {
				return err
			}
			given = make(chan error, 1)
			go func(given chan<- error) {
				_, err := local.Write(data)
				given <- err
			}(given)
		case theirs.Ended:
			return nil
		}
	}
}

// after reports whether h is a later state than old.
func (h half) after(old half) bool {
	return h.Part > old.Part || h.Got > old.Got || h.Beat > old.Beat || (h.Ended && !old.Ended)
}

// readParts sends the data from a connection in parts of at most limit bytes,
// and closes parts at EOF or on error.
func readParts(ctx context.Context, from net.Conn, limit int, parts chan<- []byte) {
	defer close(parts)
	for {
		data := make([]byte, 4<<10)
		n, err := from.Read(data)
		data = data[:n]
		for err == nil && len(data) < limit { // Batch data that follows immediately.
			_ = from.SetReadDeadline(time.Now().Add(batchDelay))
			if len(data) == cap(data) {
				data = append(data, make([]byte, min(len(data), limit-len(data)))...)[:len(data)]
			}
			n, err = from.Read(data[len(data):min(cap(data), limit)])
			data = data[:len(data)+n]
		}
		_ = from.SetReadDeadline(time.Time{})
		if len(data) > 0 {
			select {
			case parts <- data:
			case <-ctx.Done():
				return
			}
		}
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
	}
}
