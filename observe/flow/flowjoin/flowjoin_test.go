package flowjoin

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// mesh is the observer of the nodes east/e1 and west/w1.
type mesh struct {
	flow.Observer
	east, west *flow.Store
	// westFault runs after west has sent its records.
	westFault func(yield func(flow.Item) error) error
}

func newMesh() *mesh {
	m := &mesh{east: flow.NewStore(flow.StoreConfig{Node: "east/e1", Capacity: 8192}), west: flow.NewStore(flow.StoreConfig{Node: "west/w1", Capacity: 8192})}
	time.Sleep(time.Second) // in fake time
	return m
}

func (m *mesh) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	stream := func(name string, s *flow.Store) flow.Stream {
		return flow.Stream{Node: name, Run: func(ctx context.Context, yield func(flow.Item) error) error {
			q := q
			if q.Follow && q.Last == 0 && q.Since.IsZero() {
				q.Since = time.Now() // as an agent does
			}
			err := errors.Join(yield(flow.Item{Nodes: []flow.NodeState{s.State()}}), s.Observe(ctx, q, yield))
			if err == nil && s == m.west && m.westFault != nil {
				return m.westFault(yield)
			}
			return err
		}}
	}
	streams := []flow.Stream{stream("east/e1", m.east), stream("west/", m.west)}
	if q.Scope == flow.Cluster {
		streams = streams[:1]
	}
	return flow.Merge(ctx, q, streams, nil, yield)
}

// add records events of the connection from a port at one end.
func (m *mesh) add(at flow.Direction, port uint16, events ...flow.Event) {
	for _, event := range events {
		time.Sleep(time.Millisecond)
		r := &flow.Record{
			Time: time.Now(), Kind: flow.KindConnection, Event: event, Verdict: flow.Forwarded, Direction: at, Protocol: "TCP",
			Source:      flow.End{IP: netip.MustParseAddr("10.1.0.1"), Port: port, Who: &flow.Who{Cluster: "east", Node: "e1", Pod: "client"}},
			Destination: flow.End{IP: netip.MustParseAddr("10.2.0.1"), Port: 80, Who: &flow.Who{Cluster: "west", Node: "w1", Pod: "server"}},
		}
		switch event {
		case denied:
			r.Kind = flow.KindPolicy
			r.Event = ""
			r.Verdict = flow.Dropped
			r.Policies = []flow.Policy{{Name: "deny"}}
		case overdue:
			r.Event = flow.Updated
			r.Flags = syn
		case allowed:
			r.Kind = flow.KindPolicy
			r.Event = ""
			r.Policies = []flow.Policy{{Name: "allow"}}
		case flow.Established, flow.Closed, flow.Updated:
			r.Total.ReplyPackets = 1
		}
		if at == flow.Ingress {
			m.west.Add(r)
			continue
		}
		r.Service = &flow.Service{Name: lb.Name{Namespace: "default", Name: "shop"}}
		m.east.Add(r)
	}
}

const denied, allowed, overdue flow.Event = "denied", "allowed", "overdue"

func (m *mesh) answered(port uint16) {
	m.add(flow.Egress, port, flow.Opened)
	m.add(flow.Ingress, port, flow.Opened, flow.Established)
	m.add(flow.Egress, port, flow.Established, flow.Closed)
	m.add(flow.Ingress, port, flow.Closed)
}

// collect returns a function that appends PORT:STATE for each connection.
func collect(all *[]string) func(Item) error {
	return func(item Item) error {
		if c := item.Connection; c != nil {
			*all = append(*all, fmt.Sprintf("%d:%s%s", c.Source.Port, c.State, map[bool]string{true: "+"}[c.Update]))
		}
		return nil
	}
}

func (m *mesh) want(t *testing.T, q Query, want string) {
	t.Helper()
	var got []string
	if err := Observe(t.Context(), m, q, collect(&got)); err != nil || strings.Join(got, " ") != want {
		t.Errorf("%+v: got %v, %v, want %s", q, got, err, want)
	}
}

// A proxy's records have no source port. troubleshoot must not take a hundred
// failed handshakes for one.
func TestDropsWithoutAPortCanBeKeptApart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		m.add(flow.Egress, 0, denied, denied, denied)
		m.answered(1)
		m.want(t, Query{}, "0:dropped 1:answered")
		m.want(t, Query{Apart: true}, "0:dropped 0:dropped 0:dropped 1:answered")
	})
}

func TestTheEndOfAnOldFailureIsARemnant(t *testing.T) {
	now := time.Now()
	end := &flow.Record{
		Time: now, Kind: flow.KindConnection, Event: flow.Closed, Verdict: flow.Forwarded, Protocol: "TCP",
		Flags: syn, Overdue: true,
	}
	c := &Connection{Time: now, State: flow.StateSent, Egress: end}
	if !c.Remnant() {
		t.Error("without its start, it counts as a new failure")
	}
	c.Time = now.Add(-70 * time.Second)
	if c.Remnant() || now.Sub(c.Decided()) < time.Minute {
		t.Errorf("with its start: remnant %t, decided %s ago", c.Remnant(), now.Sub(c.Decided()))
	}
}

func TestFiltersApplyToTheWholeConnection(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		m.answered(1)
		m.add(flow.Egress, 2, flow.Opened)
		m.add(flow.Ingress, 2, denied)
		m.add(flow.Egress, 3, flow.Opened)
		m.answered(1)
		for range 100 {
			m.add(flow.Egress, 4, flow.Updated)
		}
		shop := []string{"default/shop"}
		dropped := []flow.Verdict{flow.Dropped}
		include := func(f flow.Filter) Query { return Query{Include: []flow.Filter{f}} }
		exclude := func(f flow.Filter) Query { return Query{Exclude: []flow.Filter{f}} }
		m.want(t, include(flow.Filter{Services: shop}), "1:answered 2:dropped 3:never-arrived 1:answered 4:answered")
		m.want(t, include(flow.Filter{Services: shop, Verdicts: dropped}), "2:dropped")
		m.want(t, include(flow.Filter{Services: []string{"default/other"}, Verdicts: dropped}), "")
		m.want(t, include(flow.Filter{Verdicts: []flow.Verdict{flow.Forwarded}}), "1:answered 3:never-arrived 1:answered 4:answered")
		m.want(t, exclude(flow.Filter{Services: shop}), "")
		m.want(t, exclude(flow.Filter{Policies: []string{"deny"}}), "1:answered 3:never-arrived 1:answered 4:answered")
		notForwarded := include(flow.Filter{Services: shop})
		notForwarded.Exclude = []flow.Filter{{Verdicts: []flow.Verdict{flow.Forwarded}}}
		m.want(t, notForwarded, "2:dropped")
		m.want(t, Query{Last: 2}, "1:answered 4:answered")
		m.want(t, Query{Last: 1, States: []flow.State{flow.StateNeverArrived}}, "3:never-arrived")
	})
}

func TestNeverArrivedNeedsCompleteRecords(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*mesh, *Query)
		want   string
	}{
		"complete":     {func(*mesh, *Query) {}, "1:never-arrived"},
		"kernel loss":  {func(m *mesh, _ *Query) { m.west.Lose(flow.InKernel, 1) }, "1:sent"},
		"out of scope": {func(_ *mesh, q *Query) { q.Scope = flow.Cluster }, "1:sent"},
		"late record": {func(m *mesh, _ *Query) {
			time.AfterFunc(settleTime/2, func() { m.add(flow.Ingress, 1, flow.Opened) })
		}, "1:arrived"},
		"broken response": {func(m *mesh, _ *Query) {
			m.westFault = func(func(flow.Item) error) error { return errors.New("gone") }
		}, "1:node-missing"},
		"rejected records": {func(m *mesh, _ *Query) {
			m.westFault = func(yield func(flow.Item) error) error {
				return yield(flow.Item{Lost: &flow.Lost{Node: "west/", Count: 1, Where: "validation"}})
			}
		}, "1:sent"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				m := newMesh()
				q := Query{}
				m.add(flow.Egress, 1, flow.Opened)
				tc.change(m, &q)
				m.want(t, q, tc.want)
			})
		})
	}
}

func TestMorePortsThanOneQueryTakes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		for port := range uint16(maxPorts + 50) {
			m.add(flow.Egress, port, flow.Opened)
			m.add(flow.Ingress, port, denied)
		}
		var got []string
		err := Observe(t.Context(), m, Query{Include: []flow.Filter{{Services: []string{"shop"}}}}, collect(&got))
		if n := strings.Count(fmt.Sprint(got), "dropped"); err != nil || n != maxPorts+50 {
			t.Errorf("%d of %d were joined: %v", n, len(got), err)
		}
	})
}

func TestFollow(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		m.answered(9)
		m.answered(1)
		var got []string
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() {
			ended <- Observe(ctx, m, Query{Follow: true, Last: 1, Include: []flow.Filter{{Services: []string{"shop"}}}}, collect(&got))
		}()
		for _, step := range []func(){
			func() {},
			func() { m.answered(2) },
			func() { m.add(flow.Egress, 3, flow.Opened) },
			func() { m.add(flow.Ingress, 3, flow.Opened); m.add(flow.Egress, 3, flow.Established) },
			func() { m.add(flow.Egress, 3, flow.Updated) }, // no news
			func() { m.add(flow.Egress, 3, flow.Closed) },
			func() { m.add(flow.Egress, 3, flow.Updated) }, // late packets
			func() { m.answered(2) },
		} {
			step()
			time.Sleep(3 * time.Second)
		}
		cancel()
		const want = "1:answered 2:answered 3:never-arrived 3:answered+ 3:answered+ 2:answered"
		if err := <-ended; !errors.Is(err, context.Canceled) || strings.Join(got, " ") != want {
			t.Errorf("got %v, %v, want %s", got, err, want)
		}
	})
}

// followed returns what a followed query yields while traffic runs.
func (m *mesh) followed(t *testing.T, q flow.Query, traffic func()) string {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go traffic()
	var got []string
	q.Follow = true
	if err := Observe(ctx, m, Query{Query: q}, collect(&got)); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	return strings.Join(got, " ")
}

func TestFollowExcludesByAnyRecordOfTheConnection(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		got := m.followed(t, flow.Query{Exclude: []flow.Filter{{Policies: []string{"allow"}}}}, func() {
			m.add(flow.Egress, 1, allowed)
			m.answered(1)
			m.answered(2)
		})
		if got != "2:answered" {
			t.Errorf("got %q", got)
		}
	})
}

func TestFollowHasNoGapAfterTheHistory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		// It happens before the query, and is collected after the query's start.
		late := &flow.Record{Time: time.Now().Add(-time.Millisecond), Kind: flow.KindDrop, Verdict: flow.Dropped, Source: flow.End{Port: 1}}
		got := m.followed(t, flow.Query{Last: 5}, func() {
			time.Sleep(100 * time.Millisecond)
			m.east.Add(late)
		})
		if got != "1:dropped" {
			t.Errorf("got %q", got)
		}
	})
}

func TestFailureFilterAppliesToTheWholeConnection(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMesh()
		m.answered(1)
		for port := uint16(2); port <= 3; port++ {
			m.add(flow.Egress, port, flow.Opened)
			if port == 2 {
				m.add(flow.Ingress, port, denied)
			}
			m.add(flow.Egress, port, overdue)
		}
		time.Sleep(2 * time.Second)
		of := func(kind outcome.Failure) []flow.Filter {
			return []flow.Filter{{Services: []string{"shop"}, Failures: []outcome.Failure{kind}}}
		}
		m.want(t, Query{Include: of(outcome.AnyFailure)}, "2:dropped 3:never-arrived")
		m.want(t, Query{Include: of(outcome.FailureDenied)}, "2:dropped")
		m.want(t, Query{Include: of(outcome.FailureUnanswered)}, "3:never-arrived")
		m.want(t, Query{Exclude: of(outcome.FailureUnanswered)}, "1:answered 2:dropped")
	})
}
