package flow

import (
	"fmt"
	"net/netip"
	"testing"
)

// sent and received are the records of east's and west's node. The clusters have
// the same pod CIDR, so each knows the other's pod by an alias IP.
func sent(seconds float64, event Event) *Record {
	return &Record{
		Time: at(seconds), Node: "east/n1", Kind: KindConnection, Event: event, Verdict: Forwarded, Direction: Egress, Protocol: "TCP",
		Source: endAt("10.1.0.5:40000", 0, client), Destination: endAt("240.2.0.9:8080", 0, shop), Service: shopService,
	}
}

func received(seconds float64, event Event) *Record {
	from := *client
	to := *shop
	from.Real = netip.MustParseAddr("10.1.0.5")
	to.Real = netip.Addr{}
	return &Record{
		Time: at(seconds), Node: "west/n2", Kind: KindConnection, Event: event, Verdict: Forwarded, Direction: Ingress, Protocol: "TCP",
		Source: endAt("240.1.0.5:40000", 0, &from), Destination: endAt("10.1.0.9:8080", 0, &to),
	}
}

func changed(r *Record, change func(*Record)) *Record {
	change(r)
	return r
}

func denied(r *Record) {
	r.Kind = KindPolicy
	r.Event = ""
	r.Verdict = Dropped
	r.Policies = []Policy{{Name: "lock"}}
}

func dropped(reason string) func(*Record) {
	return func(r *Record) {
		r.Kind = KindDrop
		r.Verdict = Dropped
		r.Reason = reason
	}
}

func TestJoinStates(t *testing.T) {
	east := NodeState{Node: "east/n1", Complete: at(0)}
	west := NodeState{Node: "west/n2", Complete: at(0)}
	echo := func(id uint16) func(*Record) { return func(r *Record) { r.ICMP = &ICMP{Type: 8, ID: id} } }
	for name, c := range map[string]struct {
		records []*Record
		west    NodeState
		want    string
	}{
		"both ends":     {[]*Record{received(1, Opened), sent(1, Opened), received(1, Established), sent(1, Established)}, west, "[answered]"},
		"no response":   {[]*Record{sent(1, Opened), received(1, Opened)}, west, "[arrived]"},
		"lost reply":    {[]*Record{sent(1, Opened), received(1, Opened), received(1, Established)}, west, "[reply-lost]"},
		"denied":        {[]*Record{sent(1, Opened), changed(received(1, ""), denied), changed(received(2, ""), denied)}, west, "[dropped]"},
		"allowed later": {[]*Record{sent(1, Opened), changed(received(1, ""), denied), received(2, Opened), sent(2, Established)}, west, "[answered]"},
		"lost":          {[]*Record{sent(1, Opened)}, west, "[never-arrived]"},
		"just sent":     {[]*Record{sent(9.9, Opened)}, west, "[sent]"},
		"lost records":  {[]*Record{sent(1, Opened)}, NodeState{Node: "west/n2", Complete: at(2)}, "[sent]"},
		"dead node":     {[]*Record{sent(1, Opened)}, NodeState{Node: "west/n2", Error: "timeout"}, "[node-missing]"},
		"dead cluster":  {[]*Record{sent(1, Opened)}, NodeState{Node: "west/", Error: "timeout"}, "[node-missing]"},
		"proxied":       {[]*Record{changed(sent(1, Opened), func(r *Record) { r.Verdict = Redirected })}, west, "[sent]"},
		"verdict only":  {[]*Record{changed(sent(1, ""), func(r *Record) { r.Kind = KindPolicy })}, west, "[sent]"},
		"unknown start": {[]*Record{sent(5, Closed)}, west, "[sent]"},
		"request":       {[]*Record{changed(sent(1, ""), func(r *Record) { r.Kind = KindRequest })}, west, "[]"},
		"reused port":   {[]*Record{sent(1, Opened), sent(2, Closed), sent(5, Opened), received(5, Opened)}, west, "[never-arrived arrived]"},
		"two pings":     {[]*Record{changed(sent(1, Opened), echo(1)), changed(sent(2, Opened), echo(2)), changed(received(2, Opened), echo(2))}, west, "[never-arrived arrived]"},
		"denied with a reused port": {[]*Record{
			sent(1, Opened), changed(received(1, ""), denied), sent(2, Closed),
			sent(2, Opened), changed(received(2, ""), denied), sent(3, Closed),
			sent(3, Opened), changed(received(3, ""), denied),
		}, west, "[dropped dropped dropped]"},
		"drops for two reasons": {[]*Record{
			changed(sent(1, ""), dropped("client TLS failed")), changed(sent(2, ""), dropped("client TLS failed")),
			changed(sent(3, ""), dropped("TLS key unavailable")),
		}, west, "[dropped dropped]"},
		"same IP in a third cluster": {
			[]*Record{sent(1, Opened), changed(received(2, Opened), func(r *Record) { r.Source.Cluster = "north" })}, west, "[never-arrived arrived]",
		},
	} {
		var states []State
		for _, joined := range Join(c.records, []NodeState{east, c.west}, at(10)) {
			states = append(states, joined.State)
		}
		if got := fmt.Sprint(states); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestJoinTakesEachEndFromItsOwnNode(t *testing.T) {
	drop := changed(received(1, ""), denied)
	c := Join([]*Record{drop, sent(1, Opened)}, nil, at(10))[0]
	if c.Source.IP.String() != "10.1.0.5" || c.Destination.IP.String() != "10.1.0.9" || c.Service != shopService || c.Drop != drop || len(c.Policies) != 1 {
		t.Errorf("%+v", c)
	}
}
