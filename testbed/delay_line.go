package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"causeway/datapath/fault"
	"causeway/testbed/internal/delay"
	"causeway/testbed/internal/host"
)

// ServeDelayLine runs the process behind [Bed.Delay] until ctx ends. The
// test-bed starts it in the underlay's namespace.
func ServeDelayLine(ctx context.Context, socket string) error {
	if err := delay.Serve(ctx, socket); ctx.Err() == nil {
		return err
	}
	return nil
}

// delayLine manages the process that delays packets. It starts with the first
// delay and stays until the bed goes down, so that removing a delay does not
// lose the packets in flight.
type delayLine struct{ layout }

func (dl delayLine) socket() string { return dl.path("delay.sock") }
func (dl delayLine) log() string    { return dl.path(underlayName, "delay.log") }

// apply configures the delays of s, and records a new process in s. The caller
// holds the state's lock.
func (dl delayLine) apply(ctx context.Context, s *State, f *fault.Faults) error {
	links, err := s.delayLinks()
	if err != nil {
		return err
	}
	if !s.DelayLine.alive() {
		if len(links) == 0 {
			return f.SetRedirects(nil)
		}
		if err := dl.start(ctx, s); err != nil {
			return err
		}
	}
	ports, err := delay.Configure(ctx, dl.socket(), links)
	if err != nil {
		return err
	}
	redirects := map[fault.Flow]int{}
	for _, l := range links {
		for _, p := range l.Paths() {
			redirects[path{From: p.From, To: p.To}] = ports[l.Bridge]
			redirects[path{From: p.To, To: p.From}] = ports[l.Bridge]
		}
	}
	return f.SetRedirects(redirects)
}

func (dl delayLine) start(ctx context.Context, s *State) error {
	if err := dl.useLossBasedTCP(); err != nil {
		return err
	}
	cgroup := s.cgroup(underlayName, "delay")
	// An interrupted command may have left a process that it did not record.
	if err := errors.Join(host.MakeCgroup(cgroup), host.KillCgroup(ctx, cgroup)); err != nil {
		return err
	}
	if s.DelayLine != nil {
		s.DelayLine.reap()
	}
	if err := os.Remove(dl.socket()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	p, err := spawn(spec{
		argv: []string{dl.binary(), "testbed", "delay-line", dl.socket()},
		env:  dl.environ(""), netns: dl.underlayNS(), cgroup: cgroup, log: dl.log(), timerSlack: true,
	})
	if err != nil {
		return err
	}
	s.DelayLine = p
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	return waitHealthy(ctx, "delay line", dl.log(), p, func(ctx context.Context) error {
		_, err := delay.ReadCounters(ctx, dl.socket())
		return err
	})
}

// DelayStatus is a delay with its packet counts in both directions.
type DelayStatus struct {
	Delay
	// Carried packets were accepted, Lost ones were dropped at random, and
	// Overflowed ones by a full queue.
	Carried    uint64 `json:"carried"`
	Lost       uint64 `json:"lost"`
	Overflowed uint64 `json:"overflowed"`
	// Problem is set if the delay line is not working, which drops all packets.
	Problem string `json:"problem,omitempty"`
}

func (dl delayLine) status(ctx context.Context, s *State) []DelayStatus {
	list := []DelayStatus{}
	if len(s.Delays) == 0 {
		return list
	}
	problem := ""
	counters, err := delay.ReadCounters(ctx, dl.socket())
	switch {
	case err != nil && !s.DelayLine.alive():
		problem = fmt.Sprintf("the delay line is not running; see %s, and set the delay again to restart it", dl.log())
	case err != nil:
		problem = err.Error()
	}
	for _, d := range s.Delays {
		c := counters[d.pair()]
		list = append(list, DelayStatus{d, c.Carried, c.Lost, c.Overflowed, problem})
	}
	return list
}
