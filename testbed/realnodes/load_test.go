package realnodes

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/testbed/internal/connload"
	"causeway/testbed/internal/kubeadm"
)

// A load opens connections from a node's client pod to a Service, until its test ends.
type load struct {
	name     string
	interval time.Duration

	mu       sync.Mutex
	attempts []connload.Attempt
}

// clientOn returns the place of the pod that testdata/client.yaml starts on a node.
func clientOn(n kubeadm.Node) string { return n.Cluster + "/client-" + n.Name }

// startLoad returns once the load works. The URL has an IP and no port.
func (b bed) startLoad(name string, from kubeadm.Node, url string, perSecond int) *load {
	b.t.Helper()
	l := &load{name: name + " from " + from.Name, interval: time.Second / time.Duration(perSecond)}

	cmd := b.command("workstation", "kubectl", "--context", from.Cluster, "exec", "--stdin", "client-"+from.Name, "--",
		"workload", "load", strings.TrimPrefix(url, "http://")+":80", l.interval.String())
	in, err := cmd.StdinPipe()
	b.must(err)
	out, err := cmd.StdoutPipe()
	b.must(err)

	// Killing kubectl would leave the load running in the pod.
	cmd.Cancel = in.Close
	b.must(cmd.Start())

	var reading sync.WaitGroup
	reading.Go(func() { l.read(json.NewDecoder(out)) })
	b.t.Cleanup(func() {
		cmd.Wait()
		reading.Wait()
	})

	b.awaitSuccess(time.Now(), time.Second, l)
	return l
}

func (l *load) read(lines *json.Decoder) {
	for {
		var a connload.Attempt
		if lines.Decode(&a) != nil {
			return
		}

		l.mu.Lock()
		l.attempts = append(l.attempts, a)
		l.mu.Unlock()
	}
}

// since returns the finished attempts that began after a time.
func (l *load) since(t time.Time) []connload.Attempt {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.attempts), func(a connload.Attempt) bool { return a.Began.Before(t) })
}

func (l *load) summary(since time.Time) connload.Summary {
	var s connload.Summary
	for _, a := range l.since(since) {
		s.Add(a)
	}
	return s
}

// worth returns the number of attempts that the load makes in a time.
func (l *load) worth(length time.Duration) int { return int(length / l.interval) }

// awaitAttempts waits until each load has made some time's worth of further attempts.
func (b bed) awaitAttempts(length time.Duration, loads ...*load) {
	b.t.Helper()
	began := time.Now()
	for _, l := range loads {
		b.eventually(l.name, func() error {
			if s := l.summary(began); s.Attempts < l.worth(length) {
				return fmt.Errorf("too few attempts: %v", s)
			}
			return nil
		})
	}
}

// awaitSuccess waits until each load has had no failure in some time's worth of
// attempts, all of which began after since.
func (b bed) awaitSuccess(since time.Time, length time.Duration, loads ...*load) {
	b.t.Helper()
	for _, l := range loads {
		b.eventually(l.name, func() error {
			s := l.summary(since)
			successes := s.Attempts
			if s.Failed() > 0 {
				successes = len(l.since(s.LastFailure)) - 1
			}

			if successes < l.worth(length) {
				return fmt.Errorf("too few successes in a row: %v", s)
			}
			return nil
		})
	}
}
