package testbed

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed/internal/host"
)

func TestDeleteWarnsOfStaleNode(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	t.Parallel()
	b := mustUp(t, Options{Nodes: 1})
	pod, err := b.RunPod(t.Context(), PodSpec{Cluster: "east", Node: "node1", Name: "web", Command: []string{"sleep", "600"}})
	if err != nil {
		t.Fatal(err)
	}
	// West never receives the withdrawal.
	late, _ := json.Marshal([]api.Service{{Backends: []api.Backend{{Address: pod.Address, Cluster: "east"}}}})
	if err := os.WriteFile(b.Client("west", "node1").Socket()+fakeServicesSuffix, late, 0o600); err != nil {
		t.Fatal(err)
	}
	process, err := processOf(pod.PID)
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	lived := make(chan time.Duration, 1)
	go func() {
		for process.alive() && wait.SleepErr(t.Context(), host.PollInterval) == nil {
		}
		lived <- time.Since(began)
	}()
	if warning, err := b.DeletePod(t.Context(), "east", "web", DefaultGrace); err != nil || !strings.Contains(warning, "west/node1 has not confirmed") {
		t.Fatalf("%q, %v", warning, err)
	}
	if d := <-lived; d < withdrawTimeout {
		t.Errorf("the pod ended after %v, while west still sent to it", d)
	}
	if fileExists(host.NetnsPath(b.podNS("east", "web"))) {
		t.Error("its namespace stays")
	}
}

func TestOffersDetectsReadyBackend(t *testing.T) {
	pod := &PodState{Cluster: "east", Address: addr("10.1.1.2"), Address6: addr("fd00::2")}
	for name, c := range map[string]struct {
		change func(*api.Backend)
		want   bool
	}{
		"ready":           {func(*api.Backend) {}, true},
		"by IPv6":         {func(b *api.Backend) { b.Address = pod.Address6 }, true},
		"by a local name": {func(b *api.Backend) { b.Address, b.Real = addr("240.0.0.2"), pod.Address }, true},
		"not in the kernel yet": {func(b *api.Backend) {
			b.Terminating = true
			b.Status.Kind = "pending"
		}, true},
		"withdrawn":         {func(b *api.Backend) { b.Terminating = true }, false},
		"another pod":       {func(b *api.Backend) { b.Address = addr("10.1.1.3") }, false},
		"another cluster's": {func(b *api.Backend) { b.Cluster = "west" }, false},
	} {
		b := api.Backend{Address: pod.Address, Cluster: "east", Status: api.RowStatus{Kind: "done"}}
		c.change(&b)
		if got := offers([]api.Service{{Backends: []api.Backend{b}}}, pod); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
