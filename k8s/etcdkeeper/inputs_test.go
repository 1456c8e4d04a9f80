package etcdkeeper

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"k8s.io/client-go/rest"
)

func TestInputsReportChanges(t *testing.T) {
	events := make(chan string)
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("labelSelector") == "denied" {
			http.Error(w, "denied", http.StatusForbidden)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		for {
			w.(http.Flusher).Flush()
			select {
			case event, open := <-events:
				if !open {
					return
				}
				fmt.Fprintf(w, `{"type": %q, "object": {"apiVersion": "v1", "kind": "Pod"}}`, event)
			case <-r.Context().Done():
				return
			}
		}
	}))
	t.Cleanup(api.Close)
	c, err := NewClient(&rest.Config{Host: api.URL}, "system")
	if err != nil {
		t.Fatal(err)
	}
	var in inputs
	t.Cleanup(in.running.Wait)
	// await waits until changed returns want several times in a row.
	await := func(when string, want bool, times int) {
		t.Helper()
		deadline := time.Now().Add(30 * time.Second)
		tick := time.Tick(time.Millisecond)
		for streak := 0; streak < times; <-tick {
			streak++
			if in.changed() != want {
				streak = 0
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s: changed is not %v", when, want)
			}
		}
	}
	in.follow(t.Context(), c, queries{{kind: pods}: true, {kind: pods, labels: "denied"}: true})
	await("with a denied watch", true, 50)
	in.follow(t.Context(), c, queries{{kind: pods}: true})
	await("without events", false, 10)
	events <- "DELETED"
	await("after an event", true, 1)
	await("after it was reported", false, 10)
	close(events)
	await("after the watch has ended", true, 50)
}
