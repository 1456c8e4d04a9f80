package relay

import (
	"fmt"
	"testing"
)

// The tests mark each record with its cluster in frames.
func pushRecords(q *fairQueue, cluster uint8, count, size int) (dropped []*record) {
	for range count {
		dropped = append(dropped, q.push(cluster, &record{bytes: make([]byte, size), frames: int(cluster)})...)
	}
	return dropped
}

func TestFairQueueSharesBytes(t *testing.T) {
	q := newFairQueue()
	pushRecords(q, 1, 20, 60_000)
	pushRecords(q, 2, 500, 1_000)
	sent := map[int]int{}
	for sent[2] < 400_000 {
		r, _ := q.pop()
		sent[r.frames] += len(r.bytes)
	}
	if gap := sent[1] - sent[2]; gap < -60_000 || gap > 60_000 {
		t.Errorf("the clusters sent %v bytes, want the same to within one record", sent)
	}
}

func TestFairQueueDropsFromTheFlood(t *testing.T) {
	q := newFairQueue()
	dropped := pushRecords(q, 1, 2*maxQueuedRecords, 100)
	dropped = append(dropped, pushRecords(q, 2, 10, 100)...)
	dropped = append(dropped, pushRecords(q, 1, 100, 60_000)...)
	for _, r := range dropped {
		if r.frames != 1 {
			t.Fatal("the quiet cluster lost a record")
		}
	}
	records := 0
	bytes := 0
	for r, _ := q.pop(); r != nil; r, _ = q.pop() {
		records++
		bytes += len(r.bytes)
	}
	if records+len(dropped) != 2*maxQueuedRecords+110 || records > maxQueuedRecords || bytes > maxQueuedBytes {
		t.Errorf("it held %d records of %d bytes, and dropped %d", records, bytes, len(dropped))
	}
}

func TestSpokesCannotTakeEachOthersStreams(t *testing.T) {
	for _, others := range []int{1, 2, 20, 253} {
		s := &spoke{streams: map[string]int{}}
		for i := range others {
			opened := 0
			for s.openSlot(fmt.Sprint(i), others) {
				opened++
			}
			if opened < maxRelayedStreams/2/others || s.total > maxRelayedStreams {
				t.Fatalf("spoke %d of %d got %d streams, and all have %d", i, others, opened, s.total)
			}
		}
	}
}
