package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
)

const (
	// sweepBatch bounds the slots per run, during which the CPU handles no packets.
	sweepBatch = 1024
	// adoptionBatch is in bytes of keys. A request must fit into a page.
	adoptionBatch = 3000
)

// run has the table's program in bpf/lib/conn_sweep.h carry out a request.
func (t *connTable) run(r *sweepConnRequest, keys []byte) error {
	packet, err := binary.Append(make([]byte, ethernetHeader), binary.NativeEndian, r)
	if err != nil {
		return err
	}

	packet = append(packet, keys...)
	response := make([]byte, len(packet))
	verdict, err := t.sweeper.Run(&ebpf.RunOptions{Data: packet, DataOut: response})
	if err == nil && verdict != 0 {
		err = errors.New("the program rejected the request")
	}

	if err != nil {
		return fmt.Errorf("sweep the table of %s: %w", t.resource, err)
	}
	_, err = binary.Decode(response[ethernetHeader:], binary.NativeEndian, r)
	return err
}

// request begins a round. later is added to the time.
func (t *connTable) request(job sweepConnJob, later time.Duration) *sweepConnRequest {
	t.all.round++
	return &sweepConnRequest{Job: uint32(job), Round: t.all.round, Later: uint64(later)}
}

// sweep frees the slots of ended connections in a range, and returns the numbers
// of open connections and of all that remain.
func (t *connTable) sweep(
	r *sweepConnRequest, segment int, from, to uint32,
) (open, kept uint32, err error) {
	r.Ledger = t.ledger(segment)
	r.Open = 0
	r.Kept = 0
	for r.First = from; r.First < to && err == nil; r.First += r.Count {
		r.Count = min(sweepBatch, to-r.First)
		err = t.run(r, nil)
	}
	return r.Open, r.Kept, err
}

// adopt gives a slot to each connection that has none, the open ones first.
func (t *connTable) adopt(later time.Duration) (err error) {
	for _, job := range []sweepConnJob{sweepConnJobCONN_ADOPT_OPEN, sweepConnJobCONN_ADOPT_REST} {
		r := t.request(job, later)
		for segment, keys := range t.keys(t, &err) {
			segment = min(segment, t.segments-1) // The first extension may have no ledger of its own yet.
			r.Ledger = t.ledger(segment)
			r.First = t.sizes[segment]
			r.Count = uint32(len(keys)) / t.first.keySize
			if err := t.run(r, keys); err != nil {
				return err
			}
		}
		if r.Kept == 0 {
			break
		}
	}
	return err
}

// A keyLister yields batches of a table's keys with their segment, and sets *err
// if that fails.
type keyLister func(t *connTable, err *error) iter.Seq2[int, []byte]

func keysOf[K, V comparable](t *connTable, err *error) iter.Seq2[int, []byte] {
	return func(yield func(int, []byte) bool) {
		entries := connEntries[K, V]{first: table[K, V]{m: t.first.m}, dir: t.all.dir, extensions: t.extensions}
		segment := 0
		for m := range entries.segments(false, err) {
			var batch []byte
			for key := range m.scan(err) {
				batch = append(batch, unsafe.Slice((*byte)(unsafe.Pointer(&key)), unsafe.Sizeof(key))...)
				if len(batch) >= adoptionBatch {
					if !yield(segment, batch) {
						return
					}
					batch = batch[:0]
				}
			}
			if !yield(segment, batch) {
				return
			}
			segment++
		}
	}
}
