package testbed

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
)

const (
	// FailoverDir is the directory of the test-bed that failover is measured on.
	FailoverDir = "/run/causeway/failover"

	// removalPollInterval is the polling interval for the BPF maps, which bounds the
	// measurement error. Faster polling would take significant CPU from the clusters.
	removalPollInterval = 10 * time.Millisecond
	// removalTimeout limits the wait for a node's BPF maps.
	removalTimeout = 15 * time.Second
	// leadTime is how long requests are sent before a kill, and trailTime how long
	// after every node has removed the victim.
	leadTime  = 300 * time.Millisecond
	trailTime = 500 * time.Millisecond
	// maxLate consecutive rounds with late nodes abort the measurement: failure
	// detection is not working.
	maxLate = 3
	// spareClient replaces the first client when that is on the victim.
	spareClient = "client-2"
)

// settledAgain is the precondition for the next kill.
const settledAgain = "all is well; exactly the running servers in every kernel; every node is alive in every view; nothing is quarantined in any view"

// FailoverOptions configures [Failover]. Numeric fields have no defaults.
type FailoverOptions struct {
	// Dir is the test-bed's directory. The default is [FailoverDir].
	Dir string
	// Clusters and Nodes (per cluster) must each be at least 2.
	Clusters, Nodes int
	// Kills and ClusterKills are the numbers of random nodes and clusters to kill.
	Kills, ClusterKills int
	// Rate of new connections per second from every cluster.
	Rate float64
	// Report, if set, is called after each round, with its number and the total.
	Report func(round FailoverRound, n, of int)
}

func (o *FailoverOptions) validate() error {
	switch {
	case o.Clusters < 2 || o.Nodes < 2:
		return errors.New("failover needs at least 2 clusters of 2 nodes")
	case o.Kills < 0 || o.ClusterKills < 0 || o.Kills+o.ClusterKills == 0:
		return errors.New("the number of node kills or cluster kills must be above 0")
	case !(o.Rate > 0):
		return errors.New("the rate must be above 0 requests per second")
	}
	return nil
}

// FailoverRound is the result of one kill.
type FailoverRound struct {
	// Kind is node or cluster, Victim its name.
	Kind   string    `json:"kind"`
	Victim string    `json:"victim"`
	At     time.Time `json:"at"` // just before the first interface went down
	// OutMS is the time in milliseconds from At until each node's datapath
	// stopped selecting the victim's backends. Late lists the nodes that still
	// selected them after 15 s.
	OutMS map[string]float64 `json:"outMs"`
	Late  []string           `json:"late,omitempty"`
	// BackMS is the time from restoring the interfaces until all those backends
	// were back in rotation.
	BackMS map[string]float64 `json:"backMs"`
	// Requests and Failed are totals over all clients. Stray counts the failed
	// requests sent well before the kill, or while the client's node had none of
	// the victim's backends in rotation.
	Requests int            `json:"requests"`
	Failed   int            `json:"failed"`
	Stray    int            `json:"stray"`
	Errors   map[string]int `json:"errors"`
}

// failover is one measurement.
type failover struct {
	o     FailoverOptions
	world *bedWorld
}

// Failover kills nodes and clusters one at a time, under load on a dedicated
// test-bed. It measures how long each surviving node's datapath takes to stop
// sending new connections to the victim. On error it also returns the completed
// rounds.
func Failover(ctx context.Context, o FailoverOptions) (*FailoverResult, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if o.Dir == "" {
		o.Dir = FailoverDir
	}
	setup := Setup{Nodes: o.Nodes, Service: "shop"}
	for i := range o.Clusters {
		setup.Clusters += fmt.Sprintf("c%d ", i+1)
	}
	bed, err := Up(ctx, Options{Dir: o.Dir, Clusters: setup.clusters(), Nodes: o.Nodes, Ephemeral: true})
	if err != nil {
		return nil, err
	}
	f := &failover{o: o}
	result := new(FailoverResult)
	if f.world, err = newBedWorld(ctx, bed, setup); err == nil {
		began := time.Now()
		if err = f.rounds(ctx, result); err != nil {
			err = f.world.explain(err, began)
		}
		err = errors.Join(err, f.world.close())
	}
	// Clean up even if ctx has ended, as after Ctrl-C.
	err = errors.Join(err, bed.Down(context.WithoutCancel(ctx)))
	result.conclude()
	return result, err
}

func (f *failover) rounds(ctx context.Context, result *FailoverResult) error {
	for _, c := range f.world.setup.clusters() {
		if err := f.world.runClient(ctx, identity.NodeName{Cluster: c, Node: nodeName(2)}, spareClient); err != nil {
			return err
		}
	}
	if err := f.world.await(ctx, settledAgain); err != nil {
		return err
	}
	late := 0
	for n := range f.o.Kills + f.o.ClusterKills {
		round, err := f.round(ctx, f.victim(n))
		if err != nil {
			return fmt.Errorf("kill %d: %w", n+1, err)
		}
		result.Rounds = append(result.Rounds, *round)
		if f.o.Report != nil {
			f.o.Report(*round, n+1, f.o.Kills+f.o.ClusterKills)
		}
		late += len(round.Late)
		if len(round.Late) == 0 {
			late = 0
		}
		if late >= maxLate {
			return fmt.Errorf("%s is still in the datapath of %v after %v; giving up", round.Victim, round.Late, removalTimeout)
		}
	}
	return nil
}

// victim chooses the victim of round n: nodes first, then clusters.
func (f *failover) victim(n int) Victim {
	node := f.world.nodes()[rand.IntN(f.o.Clusters*f.o.Nodes)]
	if n >= f.o.Kills {
		return Victim{Kind: kindCluster, Cluster: node.Cluster}
	}
	return Victim{Kind: kindNode, Cluster: node.Cluster, Node: node.Node}
}

// hits reports whether killing the victim kills a node.
func (v Victim) hits(n identity.NodeName) bool {
	return n.Cluster == v.Cluster && (v.Node == "" || v.Node == n.Node)
}

func (f *failover) round(ctx context.Context, v Victim) (*FailoverRound, error) {
	clients, stop, err := f.send(v)
	if err != nil {
		return nil, errors.Join(err, stop(nil))
	}
	round := &FailoverRound{Kind: v.Kind, Victim: scope{v.Cluster, v.Node}.String(), OutMS: map[string]float64{}, BackMS: map[string]float64{}, Errors: map[string]int{}}
	out, err := f.killAndWatch(ctx, v, round)
	if err != nil {
		return nil, errors.Join(err, stop(nil))
	}
	err = stop(func(cluster string, r *LoadResult) { round.count(r, out[clients[cluster]]) })
	if err != nil {
		return nil, err
	}
	if err := f.startAndWatch(ctx, v, round); err != nil {
		return nil, err
	}
	return round, f.world.await(ctx, settledAgain)
}

// send starts a client on a surviving node of each cluster. It returns those
// nodes, and a function that stops the clients and returns their results.
func (f *failover) send(v Victim) (map[string]identity.NodeName, func(func(string, *LoadResult)) error, error) {
	clients := map[string]identity.NodeName{}
	stops := map[string]func() (*LoadResult, error){}
	stop := func(each func(string, *LoadResult)) error { return endAll(stops, each) }
	for _, c := range f.world.setup.clusters() {
		client := clientName
		node := identity.NodeName{Cluster: c, Node: nodeName(1)}
		if v.hits(node) {
			client, node.Node = spareClient, nodeName(2)
		}
		if v.hits(node) {
			continue
		}
		end, err := f.world.send(Target{Cluster: c, Pod: client}, f.o.Rate)
		if err != nil {
			return nil, stop, err
		}
		clients[c] = node
		stops[c] = end
	}
	return clients, stop, nil
}

// endAll stops all clients concurrently.
func endAll(stops map[string]func() (*LoadResult, error), each func(string, *LoadResult)) error {
	errs := new(collector)
	var mu sync.Mutex
	for cluster, stop := range stops {
		errs.run(func() error {
			result, err := stop()
			mu.Lock()
			defer mu.Unlock()
			if result != nil && each != nil {
				each(cluster, result)
			}
			return err
		})
	}
	return errs.wait()
}

// killAndWatch kills the victim, and returns the time at which each surviving node
// had removed its backends.
func (f *failover) killAndWatch(ctx context.Context, v Victim, round *FailoverRound) (map[identity.NodeName]time.Time, error) {
	if err := wait.SleepErr(ctx, leadTime); err != nil {
		return nil, err
	}
	gone, err := makeNone(arguments{round.Victim, ""}, &f.world.setup)
	if err != nil {
		return nil, err
	}
	out, err := f.watch(ctx, v, gone, func() (err error) {
		round.At, err = f.world.kill(ctx, v)
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, n := range f.left(v) {
		if at, ok := out[n]; ok {
			round.OutMS[n.String()] = milliseconds(at.Sub(round.At))
		} else {
			round.Late = append(round.Late, n.String())
		}
	}
	return out, wait.SleepErr(ctx, trailTime)
}

// startAndWatch restarts the victim, and records when each node had restored all
// its backends.
func (f *failover) startAndWatch(ctx context.Context, v Victim, round *FailoverRound) error {
	back, err := makeEvery(arguments{round.Victim, ""}, &f.world.setup)
	if err != nil {
		return err
	}
	var up time.Time
	seen, err := f.watch(ctx, v, back, func() error { return f.world.start(ctx, v, func(at time.Time) { up = at }) })
	for n, at := range seen {
		// A node that never removed the backends has no recovery time.
		if round.OutMS[n.String()] > 0 {
			round.BackMS[n.String()] = milliseconds(at.Sub(up))
		}
	}
	return err
}

// left returns the nodes that survive the victim.
func (f *failover) left(v Victim) []identity.NodeName {
	return slices.DeleteFunc(f.world.nodes(), v.hits)
}

// watch runs do while polling the surviving nodes' BPF maps. It returns the time
// at which a condition first held on each, up to a timeout.
func (f *failover) watch(ctx context.Context, v Victim, c condition, do func() error) (map[identity.NodeName]time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		err := do()
		if err != nil {
			cancel() // there is nothing to wait for
		}
		done <- err
	}()
	met := map[identity.NodeName]time.Time{}
	waiting := f.left(v)
	for len(waiting) > 0 && ctx.Err() == nil {
		next := time.Now().Add(removalPollInterval)
		waiting = slices.DeleteFunc(waiting, func(n identity.NodeName) bool {
			at, holds := f.checkMaps(n, c)
			if holds {
				met[n] = at
			}
			return holds
		})
		_ = wait.SleepErr(ctx, time.Until(next))
	}
	return met, <-done
}

// checkMaps reports whether a condition holds in a node's BPF maps, and when they
// were read.
func (f *failover) checkMaps(n identity.NodeName, c condition) (time.Time, bool) {
	s := &snapshot{kernels: map[identity.NodeName][]frontend{n: f.world.kernel(n)}}
	f.world.copyServers(s)
	holds := c.problem(s) == ""
	return time.Now(), holds
}

// count adds a client's requests, given the time at which its node removed the
// victim. The zero time means never.
func (r *FailoverRound) count(l *LoadResult, out time.Time) {
	r.Requests += l.Requests
	r.Failed += l.Failed
	for reason, n := range l.Errors {
		r.Errors[reason] += n
	}
	for _, failed := range l.Failures {
		early := failed.Sent.Before(r.At.Add(-beforeFault))
		late := !out.IsZero() && failed.Sent.After(out.Add(removalPollInterval))
		if early || late {
			r.Stray++
		}
	}
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
