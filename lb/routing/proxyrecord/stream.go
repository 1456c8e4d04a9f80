package proxyrecord

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
)

// A proxy sends at most budget bytes per interval, and a record counts as at
// least minCost. That is about 20,000 records per second, which bounds the
// agent's work. The rest is counted as lost.
const (
	interval = 100 * time.Millisecond
	budget   = 512 << 10
	minCost  = 256
	// maxRecord is above the size of any record.
	maxRecord = 8 << 10
	header    = 8
)

// Buffer holds a proxy's records until the agent reads them. It records nothing
// until it is enabled, and a nil Buffer never does.
type Buffer struct {
	enabled atomic.Bool
	// spent is the used part of the budget. It is written with mu held.
	spent atomic.Int64
	lost  atomic.Uint64

	mu   sync.Mutex
	data []byte
	// answers has the DNS answers that the agent already knows.
	answers recentAnswers

	urgent  chan struct{}
	closed  chan struct{}
	sending chan struct{} // holds a token while Send runs
}

// NewBuffer returns a disabled Buffer.
func NewBuffer() *Buffer {
	return &Buffer{
		urgent: make(chan struct{}, 1), closed: make(chan struct{}),
		sending: make(chan struct{}, 1),
	}
}

// Enable turns recording on or off.
func (b *Buffer) Enable(on bool) { b.enabled.Store(on) }

// Enabled reports whether recording is on.
func (b *Buffer) Enabled() bool { return b != nil && b.enabled.Load() }

// Admit reports whether the caller should build a record and add it. If the
// buffer is full, it counts the record as lost.
func (b *Buffer) Admit() bool {
	if !b.Enabled() {
		return false
	}
	if b.spent.Load() >= budget {
		b.lost.Add(1)
		return false
	}
	return true
}

// Add copies a record into the buffer. It does not wait for the agent.
func (b *Buffer) Add(r *Record) {
	var scratch [512]byte
	encoded := r.append(scratch[:0])
	urgent := false

	b.mu.Lock()
	if b.spent.Load() < budget {
		urgent = b.answers.add(r)
		b.data = append(b.data, encoded...)
		b.spent.Add(int64(max(len(encoded), minCost)))
	} else {
		b.lost.Add(1)
	}
	b.mu.Unlock()

	// The agent needs an answer's names before it sees connections to its IPs.
	// Waking it delays the response, so a repeated answer waits for the next frame.
	if urgent {
		wait.Notify(b.urgent)
	}
}

// Send writes frames until ctx ends, write fails or the Buffer is closed. A
// second call waits for the first to return.
func (b *Buffer) Send(ctx context.Context, write func(frame []byte) error) error {
	select {
	case b.sending <- struct{}{}:
		defer func() { <-b.sending }()
	case <-ctx.Done():
		return ctx.Err()
	}

	b.mu.Lock()
	b.answers = recentAnswers{} // This may be another agent.
	b.mu.Unlock()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var frame []byte
	for refill, last := true, false; ; {
		frame = b.frame(frame, refill)
		if len(frame) > 0 {
			if err := write(frame); err != nil {
				return err
			}
		}

		if last {
			return nil
		}

		select {
		case <-tick.C:
			refill = true
		case <-b.urgent:
			refill = false
		case <-b.closed:
			last = true
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// frame empties the buffer into reused. The result is empty if there is no news.
func (b *Buffer) frame(reused []byte, refill bool) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()

	if refill {
		b.spent.Store(0)
	}

	lost := min(b.lost.Swap(0), math.MaxUint32)
	if len(b.data) == 0 && lost == 0 {
		return reused[:0]
	}

	frame := binary.LittleEndian.AppendUint32(reused[:0], uint32(len(b.data)))
	frame = append(binary.LittleEndian.AppendUint32(frame, uint32(lost)), b.data...)
	b.data = b.data[:0]
	return frame
}

// Close gives a running Send a moment to write the last records.
func (b *Buffer) Close() {
	close(b.closed)
	select {
	case b.sending <- struct{}{}:
	case <-time.After(2 * interval):
	}
}

// Sink receives what [Read] decodes.
type Sink interface {
	// Record must not keep r.
	Record(r *Record)
	// Flush ends a frame. lost includes the records that could not be decoded.
	Flush(lost uint64)
}

// Read decodes a stream until it ends. It does not trust the proxy: sizes are
// limited, and it reads at most twice as fast as a proxy may send.
func Read(stream io.Reader, sink Sink) error {
	var (
		d       decoder
		r       Record
		head    [header]byte
		payload []byte
		paid    time.Time // when the frames so far are within the rate
	)
	for {
		if _, err := io.ReadFull(stream, head[:]); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		size := binary.LittleEndian.Uint32(head[:])
		lost := uint64(binary.LittleEndian.Uint32(head[4:]))
		if size > budget+maxRecord {
			return fmt.Errorf("a frame has %d bytes, above the limit of %d", size, budget+maxRecord)
		}

		payload = slices.Grow(payload[:0], int(size))[:size]
		if _, err := io.ReadFull(stream, payload); err != nil {
			return err
		}

		cost := 0
		for rest := payload; len(rest) > 0; {
			if len(rest) < 2 || cost >= budget || int(binary.LittleEndian.Uint16(rest)) > len(rest)-2 {
				return errors.New("a frame is malformed or has too many records")
			}
			end := 2 + int(binary.LittleEndian.Uint16(rest))
			if d.record(&r, rest[2:end]) {
				sink.Record(&r)
			} else {
				lost++
			}
			rest = rest[end:]
			cost = cost + max(end, minCost)
		}

		sink.Flush(lost)
		if now := time.Now(); paid.Before(now) {
			paid = now
		}
		paid = paid.Add(interval / 2 * time.Duration(max(cost, minCost)) / budget)
		time.Sleep(time.Until(paid) - interval)
	}
}
