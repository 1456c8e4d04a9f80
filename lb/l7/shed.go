package l7

import "runtime/metrics"

// shedder keeps one client from causing an OOM kill. The budget assumes ordinary
// connections, but one with unfinished headers or a stalled body takes several
// times as much memory.
type shedder struct {
	conns     *connSet
	heapLimit int64  // in bytes; 0 for none
	nextCycle uint64 // the first garbage collection that shows the last round's effect
}

// tick resets a quarter of the heaviest client's active connections if the live
// heap exceeds its limit, and that client has enough sockets to be the cause.
//
// A client counts as the cause if it holds more than an eighth of the socket limit.
func (s *shedder) tick() {
	if s.heapLimit == 0 {
		return
	}

	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(samples)
	live := samples[0].Value.Uint64()
	cycle := samples[1].Value.Uint64()
	if live <= uint64(s.heapLimit) || cycle < s.nextCycle {
		return
	}

	u := s.conns.sockets.Usage()
	if u.HeaviestUsed <= u.Capacity/8 {
		return
	}

	s.nextCycle = cycle + 2 // Buffers stay in their sync.Pool for one.
	for i, c := range s.conns.activeClients() {
		if i%4 == 0 && s.conns.sockets.Revoke(&c.slot, u.Heaviest) {
			reset(c.socket)
		}
	}
}
