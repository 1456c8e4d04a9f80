package health

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv"
	"causeway/k8s/watch"
)

func TestPortsAreLeftToKubeProxy(t *testing.T) {
	var pod, embedded, serving atomic.Bool
	var polls, starts atomic.Int64
	metrics := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if embedded.Load() {
			fmt.Fprint(w, "iptables")
		}
	}))
	t.Cleanup(metrics.Close)
	listed := make(chan struct{})
	k := &KubeProxy{
		listed: listed, modeURL: metrics.URL, interval: time.Millisecond, log: slog.New(slog.DiscardHandler),
		findPod: func() (watch.KubeProxyPod, <-chan struct{}) {
			polls.Add(1)
			return watch.KubeProxyPod{Exists: pod.Load()}, nil
		},
	}
	serve := func(ctx context.Context) error {
		starts.Add(1)
		serving.Store(true)
		<-ctx.Done()
		serving.Store(false)
		return nil
	}
	tabletest.Run(t, func(ctx context.Context) error { return k.whileAbsent(ctx, serve) })

	// After a reboot, kube-proxy's pod exists before it listens.
	pod.Store(true)
	close(listed)
	testenv.Within(t, tabletest.Timeout, "the agent has seen the pod", func() bool { return polls.Load() > 2 })
	if starts.Load() != 0 {
		t.Error("the agent took the ports before kube-proxy could")
	}

	if problems := k.Problems(); len(problems) != 0 {
		t.Errorf("a pod that is starting is a problem: %q", problems)
	}
	k.mu.Lock()
	k.downSince = k.downSince.Add(-kubeProxyTimeout)
	k.mu.Unlock()
	if len(k.Problems()) != 1 {
		t.Error("a pod that never gets ready is no problem")
	}

	pod.Store(false)
	testenv.Within(t, tabletest.Timeout, "the agent takes over", serving.Load)
	if problems := k.Problems(); len(problems) != 0 {
		t.Errorf("problems remain: %q", problems)
	}
	embedded.Store(true)
	testenv.Within(t, tabletest.Timeout, "it yields to a kube-proxy without a pod", func() bool { return !serving.Load() })
	embedded.Store(false)
	testenv.Within(t, tabletest.Timeout, "it takes over again", serving.Load)
}
