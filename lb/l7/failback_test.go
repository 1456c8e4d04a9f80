package l7

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/state"
)

// orderStrictly gives all ports a strict order.
func (r *running) orderStrictly(order ...string) {
	for _, port := range r.table.Ports() {
		route := *port.Route()
		route.Options.Failover = order
		route.Options.StrictFailover = true
		route.Options.DeadTimeout = 0
		r.feed.apply([]state.Update{{Route: &route}})
	}
}

// addBackendIn adds a backend to all ports. Nothing needs to listen there.
func (r *running) addBackendIn(cluster string) {
	for _, port := range r.table.Ports() {
		key := port.Endpoints()[0].Target().TargetKey
		key.Number = 9
		r.feed.apply([]state.Update{{Target: &lb.Target{TargetKey: key, Cluster: cluster}}})
	}
}

// failback reports the selected cluster of the only port, and returns the response.
func (r *running) failback(t *testing.T, cluster string) int {
	t.Helper()
	request, _ := json.Marshal([]state.Failback{{Port: r.table.Ports()[0].Key(), Cluster: cluster}})
	response := httptest.NewRecorder()
	r.admin.handler().ServeHTTP(response, httptest.NewRequest(http.MethodPost, state.FailbackPath, bytes.NewReader(request)))

	var counts []int
	if err := json.Unmarshal(response.Body.Bytes(), &counts); err != nil || len(counts) != 1 {
		t.Fatalf("the proxy responded with %d: %s", response.Code, response.Body)
	}
	return counts[0]
}

func TestFailbackResetsRelayedConnections(t *testing.T) {
	p, at := serve(t, lb.AppTCP, nil, backend(t, echo))
	p.placeBackends()
	client := dial(t, at)
	wantEcho(t, client)

	standby := p.table.Ports()[0].Endpoints()[0]
	check, err := p.dialer.dialAsNode(t.Context(), standby)
	if err != nil {
		t.Fatal(err)
	}
	defer check.Close()

	want(t, "without a strict order", p.failback(t, "west"), state.NotSelected)
	p.orderStrictly("east", "west")
	want(t, "before the feed has the primary", p.failback(t, "east"), state.NotSelected)
	want(t, "resets in the active cluster", p.failback(t, "west"), 0)
	wantEcho(t, client)

	p.addBackendIn("east")
	want(t, "resets", p.failback(t, "east"), 1)
	wantReset(t, client)
	want(t, "repeated resets", p.failback(t, "east"), 0)
	wantEcho(t, check)

	if _, err := p.dialer.dial(t.Context(), standby, state.Client{}); !errors.Is(err, errClusterLeft) {
		t.Errorf("a dial that began before the failback ended with %v", err)
	}
}

func TestDrainedPrimaryKeepsItsConnections(t *testing.T) {
	p, at := serve(t, lb.AppTCP, nil, backend(t, echo))
	p.placeBackends()
	p.orderStrictly("west", "east")
	client := dial(t, at)
	wantEcho(t, client)

	drained := *p.table.Ports()[0].Endpoints()[0].Target()
	drained.Drained = true
	drained.Quarantined = true
	p.addBackendIn("east")
	p.feed.apply([]state.Update{{Target: &drained}})

	want(t, "resets", p.failback(t, "east"), 0)
	wantEcho(t, client)
}

func TestFailbackFailsStreams(t *testing.T) {
	eachHTTPPath(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "event")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}, func(t *testing.T, p *running, client *http.Transport) {
		p.orderStrictly("east", "west")
		standby := p.table.Ports()[0].Endpoints()[0]
		response, err := (&http.Client{Transport: client, Timeout: 20 * time.Second}).Get("http://shop/")
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body := bufio.NewReader(response.Body)
		if _, err := body.ReadString('\n'); err != nil {
			t.Fatal(err)
		}

		p.addBackendIn("east")
		want(t, "resets", p.failback(t, "east"), 1)
		var timeout net.Error
		if _, err := io.ReadAll(body); err == nil || (errors.As(err, &timeout) && timeout.Timeout()) {
			t.Errorf("the stream ended with %v, want an error at once", err)
		}

		testenv.Eventually(t, "the attempt has ended", func() bool { return standby.InFlight() == 0 })
		_, failures := standby.Counts()
		want(t, "failures that the standby is blamed for", failures, 0)
	})
}
