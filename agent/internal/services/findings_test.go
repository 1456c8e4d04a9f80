package services

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/k8s/servicerow"
	"causeway/k8s/watch"
	"causeway/lb"
)

// Each problem is reported once, by the leader only. Transient ones are not
// reported.
func TestAuthorsAreToldWhatIsWrongAcrossClusters(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		b, _ := startDeriver(t, tables, nil)
		var reported []string
		lead := func() (end func()) {
			f := &Findings{Tables: tables, View: b.View, Grace: FindingGrace,
				Tell: func(service lb.Name, kind watch.EventKind, reason, message string) {
					reported = append(reported, fmt.Sprintf("%s %s %s: %s", service.Name, kind, reason, message))
				}}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error, 1)
			go func() { done <- f.Run(ctx) }()
			return func() {
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			}
		}
		want := func(when string, events ...string) {
			t.Helper()
			synctest.Wait()
			ok := len(reported) == len(events)
			for i := range min(len(reported), len(events)) {
				ok = ok && strings.HasPrefix(reported[i], events[i])
			}
			if !ok {
				t.Fatalf("%s: told %q, want %q", when, reported, events)
			}
			reported = nil
		}
		const none = "shop Warning NoHealthyBackend: none of the clusters east, west has a healthy backend since "
		const again = "shop Normal HealthyBackend: "
		const conflict = "shop Warning ConflictBetweenClusters: "
		healthy := tabletest.Backend("west", 2, "10.2.0.5")
		ends := healthy
		ends.Terminating = true
		tabletest.Put(t, tables, tables.Services,
			tabletest.Shop("east", 1, "100.64.0.9"),
			tabletest.Shop("west", 2, "100.64.64.9"))
		tabletest.Put(t, tables, tables.Backends, healthy)
		end := lead()
		time.Sleep(time.Minute)
		want("all is well")
		tabletest.Put(t, tables, tables.Backends, ends)
		time.Sleep(FindingGrace - time.Millisecond)
		tabletest.Put(t, tables, tables.Backends, healthy)
		time.Sleep(time.Minute)
		want("it has passed")
		tabletest.Put(t, tables, tables.Backends, ends)
		time.Sleep(FindingGrace)
		want("the only one terminates", none)
		tabletest.Remove(t, tables, tables.Backends, table.BackendKey(ends))
		time.Sleep(time.Minute)
		want("it is gone")
		tabletest.Put(t, tables, tables.Backends, healthy)
		want("it is back", again)
		tabletest.Remove(t, tables, tables.Backends, table.BackendKey(healthy))
		time.Sleep(FindingGrace)
		want("gone another time", none)

		end()
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "100.64.64.9", func(s *lb.Service) {
			s.Ports[0].Protocol = l4.UDP
		}))
		time.Sleep(time.Minute)
		want("nobody leads")
		end = lead()
		tabletest.Remove(t, tables, tables.Services, "west/default/shop")
		time.Sleep(FindingGrace)
		want("another leads", "shop Warning NoHealthyBackend: cluster east has no healthy backend")
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "100.64.64.9", func(s *lb.Service) {
			s.Ports[0].Port = 81
		}))
		time.Sleep(FindingGrace)
		want("the ports differ", none, conflict+"the unnamed port is 80/TCP in cluster east and 81/TCP in cluster west")
		tabletest.Remove(t, tables, tables.Services, "east/default/shop")
		tabletest.Remove(t, tables, tables.Services, "west/default/shop")
		time.Sleep(time.Minute)
		want("there is no such service any more")

		derived := func(s *lb.Service) {
			s.Name, s.Annotations = lb.DerivedName(s.Name), map[string]string{lb.AnnotationImport: s.Name.Name}
		}
		tabletest.Put(t, tables, tables.Services,
			tabletest.Shop("east", 1, "100.64.0.9", derived),
			tabletest.Shop("west", 2, "100.64.64.9", derived, func(s *lb.Service) { s.Ports[0].Port = 81 }))
		time.Sleep(time.Minute)
		want("the conflicts of a derived one are its ServiceExport's",
			lb.DerivedName(lb.Name{Namespace: "default", Name: "shop"}).Name+" Warning NoHealthyBackend: ")
		end()
	})
}

func TestFlappingServiceDoesNotFloodEvents(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		b, _ := startDeriver(t, tables, nil)
		var reasons []string
		f := &Findings{Tables: tables, View: b.View, Grace: FindingGrace,
			Tell: func(_ lb.Name, _ watch.EventKind, reason, _ string) { reasons = append(reasons, reason) }}
		backend := tabletest.Backend("east", 1, "10.1.0.5")
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.0.9"))
		tabletest.Run(t, f.Run)

		for range 30 {
			tabletest.Put(t, tables, tables.Backends, backend)
			time.Sleep(time.Second)
			tabletest.Remove(t, tables, tables.Backends, table.BackendKey(backend))
			time.Sleep(2 * FindingGrace)
		}
		time.Sleep(outageInterval)
		synctest.Wait()

		if len(reasons) != 2*outageBurst+1 || reasons[len(reasons)-1] != servicerow.ReasonNoHealthyBackend {
			t.Errorf("30 outages, of which the last goes on, have the Events %q", reasons)
		}
	})
}
