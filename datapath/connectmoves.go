package datapath

import (
	"fmt"
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/lb"
)

// loadMover loads the programs that move a pod's failed SYN to another backend; see
// bpf/lib/attempts.h. It must precede the pod programs, which call the mover.
func (d *Datapath) loadMover(variables map[string]any, l *loader) error {
	// The coarse clock advances once per jiffy.
	var jiffy unix.Timespec
	if err := unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &jiffy); err != nil {
		return fmt.Errorf("read the kernel's timer frequency: %w", err)
	}
	variables = maps.Clone(variables)
	variables["jiffies_per_second"] = uint32(int64(time.Second) / jiffy.Nano())

	if err := l.load(&d.mover, _MoverBytes, variables); err != nil {
		return err
	}
	if err := l.maps[bpfMapMoverProgram].Put(uint32(0), d.mover.MoveAttempt); err != nil {
		return fmt.Errorf("register the program that moves connections: %w", err)
	}
	return l.load(&d.timeouts, _TimeoutsBytes, variables)
}

// ConnectMoves counts the SYNs that have moved away from a backend, by what that did.
type ConnectMoves struct{ Refused, Silent uint64 }

// ListConnectMoves returns the counts of the frontends that have had a move.
func (m *Maps) ListConnectMoves() (all map[lb.FrontendKey]ConnectMoves, err error) {
	all = map[lb.FrontendKey]ConnectMoves{}
	for k, v := range m.moveCounts.all(&err) {
		key := lb.FrontendKey{Address: k.Address.addr(), Port: toBE16(k.Port), Protocol: l4.TCP}
		all[key] = ConnectMoves{
			Refused: v.Moves[bpfFailureCauseFAILURE_REFUSED],
			Silent:  v.Moves[bpfFailureCauseFAILURE_SILENT],
		}
	}
	return all, err
}

// forgetMoves deletes the counts of a frontend that is gone.
func (b *balancer) forgetMoves(key frontendID) error {
	if key.outside || key.Protocol != unix.IPPROTO_TCP || key.Cluster == widerSpace {
		return nil
	}

	key.Cluster = addressSpace
	if _, isService := b.frontends[key]; isService {
		return nil
	}
	return b.maps.moveCounts.del(key.bpfFrontendKey)
}
