package gate

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"causeway/k8s/boot"
	"causeway/observe/api"
	"causeway/policy"
)

func TestWhichPodsWait(t *testing.T) {
	const policy = "CiliumNetworkPolicy deny"
	for _, tc := range []struct {
		pod                    boot.BootPod
		shared, exposed, waits bool
	}{
		{},
		{pod: boot.BootPod{Selected: policy}, waits: true},
		{shared: true, waits: true},
		{exposed: true, waits: true},
		{pod: boot.BootPod{System: true}, exposed: true},
		{pod: boot.BootPod{System: true}, shared: true, waits: true},
		{pod: boot.BootPod{System: true, Selected: policy}, waits: true},
		{pod: boot.BootPod{Essential: true, Selected: policy}, shared: true, exposed: true},
	} {
		if err := mustWait(tc.pod, tc.shared, tc.exposed); (err != nil) != tc.waits {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}

// cluster has a policy that selects the pod "denied". It cannot read "unknown".
type cluster struct{ policies bool }

func (cluster) Pod(_ context.Context, _, name, _ string) (boot.BootPod, error) {
	switch name {
	case "denied":
		return boot.BootPod{Selected: "CiliumNetworkPolicy deny"}, nil
	case "essential":
		return boot.BootPod{Essential: true}, nil
	case "unknown":
		return boot.BootPod{}, errors.New("connection refused")
	}
	return boot.BootPod{}, nil
}

func (c cluster) HasPolicies(context.Context) (bool, error) { return c.policies, nil }
func (cluster) Shared(context.Context) (bool, error)        { return false, nil }

func newGate(t *testing.T, c cluster, exposed bool) *Gate {
	return New(Config{
		Cluster: c, Exposed: func() bool { return exposed }, Marker: filepath.Join(t.TempDir(), "marker"),
		Log: slog.New(slog.DiscardHandler),
	})
}

func TestPolicyModeDecides(t *testing.T) {
	for mode, pod := range map[policy.Mode]string{
		{Enforcement: policy.EnforceAlways}: "plain", {Enforcement: policy.EnforceNever}: "denied", {Audit: true}: "denied",
	} {
		starts := pod == "denied"
		g := newGate(t, cluster{policies: starts}, false)
		g.cfg.Mode = mode
		if err := g.Mark(t.Context()); err != nil {
			t.Fatal(err)
		}
		_, marker := os.Stat(g.cfg.Marker)
		if err := g.Admit(t.Context(), "shop", pod, "", false); (err == nil) != starts || (marker == nil) != starts {
			t.Errorf("%s: the pod gets %v, and the marker %v", mode, err, marker)
		}
	}
}

func TestPodsWaitForEncryption(t *testing.T) {
	g := newGate(t, cluster{}, false)
	g.cfg.Encrypts = true
	if err := g.Mark(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(g.cfg.Marker); err == nil {
		t.Error("pods may start without the agent")
	}
	for pod, starts := range map[string]bool{"plain": false, "essential": true} {
		if err := g.Admit(t.Context(), "shop", pod, "", false); (err == nil) != starts {
			t.Errorf("pod %s gets %v", pod, err)
		}
	}
}

func TestStandIn(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	g := newGate(t, cluster{policies: true}, false)
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	serving.Go(func() { g.Serve(ctx, listener, func() string { return "it waits for etcd" }) })
	defer serving.Wait()
	defer cancel()
	client := api.NewClient(socket)
	defer client.Close()
	want := func(err error, status int, text string) {
		t.Helper()
		var response *api.Error
		if !errors.As(err, &response) || response.Status != status || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want %d with %q", err, status, text)
		}
	}
	add := func(name string) error {
		_, err := client.AddEndpoint(ctx, api.EndpointRequest{Namespace: "shop", Name: name})
		return err
	}
	want(add("driver"), http.StatusFailedDependency, "starts unattached")
	want(add("denied"), http.StatusServiceUnavailable, "CiliumNetworkPolicy deny selects it")
	want(add("unknown"), http.StatusServiceUnavailable, "connection refused")
	_, err = client.Endpoints(ctx)
	want(err, http.StatusFailedDependency, "etcd")
	_, err = client.Status(ctx)
	want(err, http.StatusServiceUnavailable,
		"it waits for etcd; pods that started unattached: shop/driver; pods that had to wait: shop/denied, shop/unknown")
}

func TestMarker(t *testing.T) {
	for _, tc := range []struct{ policies, exposed, want bool }{
		{false, false, true}, {true, false, false}, {false, true, false},
	} {
		g := newGate(t, cluster{tc.policies}, tc.exposed)
		if err := errors.Join(g.setMarker(!tc.want), g.Mark(t.Context())); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(g.cfg.Marker); (err == nil) != tc.want {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}
