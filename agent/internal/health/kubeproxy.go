package health

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/problem"
	"causeway/k8s/watch"
)

// proxyModeURL is where kube-proxy reports its mode by default.
const proxyModeURL = "http://127.0.0.1:10249/proxyMode"

// kubeProxyTimeout is how long kube-proxy's pod may take to start before that is a problem.
const kubeProxyTimeout = time.Minute

// KubeProxy leaves the health check ports to kube-proxy while the node has one.
// Waiting for a port to be taken would not do, because either may start first.
//
// A node's kube-proxy is recognized by its pod in kube-system, unless that has terminated, or
// by proxyModeURL, as on k3s.
type KubeProxy struct {
	// findPod is valid once listed is closed.
	findPod func() (pod watch.KubeProxyPod, changed <-chan struct{})
	listed  <-chan struct{}
	// modeURL reveals a kube-proxy that is not a pod, as in k3s.
	modeURL  string
	interval time.Duration
	// resumes is true if an earlier agent has served health checks since the node booted.
	resumes bool
	log     *slog.Logger

	mu sync.Mutex
	// downSince is zero unless kube-proxy has a pod, and does not run.
	downSince time.Time
}

// NewKubeProxy returns a KubeProxy. saved holds the previous agent's responses.
func NewKubeProxy(source *watch.Source, saved *Answers, log *slog.Logger) *KubeProxy {
	return &KubeProxy{
		findPod: func() (watch.KubeProxyPod, <-chan struct{}) { return watch.FindKubeProxy(source) },
		listed:  source.PodsListed(), modeURL: proxyModeURL, interval: healthCheckRetry,
		resumes: len(saved.all()) > 0, log: log,
	}
}

// Run runs services and node until ctx is done, and stops them while kube-proxy
// needs their ports.
func (k *KubeProxy) Run(ctx context.Context, services *Checks, node *Node) error {
	_, port, _ := net.SplitHostPort(node.address)
	if ":"+port == DefaultAddress {
		return k.whileAbsent(ctx, services.Run, node.Run)
	}

	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return node.Run(ctx) })
	tasks.Go(func() error { return k.whileAbsent(ctx, services.Run) })
	return tasks.Wait()
}

func (k *KubeProxy) whileAbsent(ctx context.Context, servers ...func(context.Context) error) error {
	// A restarted agent must resume even if the API server is down.
	if !k.resumes {
		select {
		case <-k.listed:
		case <-ctx.Done():
			return nil
		}
	}

	for k.await(ctx, false) {
		if err := k.untilPresent(ctx, servers); err != nil {
			return err
		}
	}
	return nil
}

func (k *KubeProxy) untilPresent(ctx context.Context, servers []func(context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	tasks, ctx := errgroup.WithContext(ctx)
	for _, serve := range servers {
		tasks.Go(func() error { return serve(ctx) })
	}

	if k.await(ctx, true) {
		k.log.Info("leaving load balancer health checks to kube-proxy")
	}
	stop()
	return tasks.Wait()
}

// await waits until kube-proxy is present or absent. It returns false if ctx is done.
func (k *KubeProxy) await(ctx context.Context, wantPresent bool) bool {
	for ctx.Err() == nil {
		pod, changed := k.findPod()
		runs := pod.Ready || k.responds(ctx)
		k.setDown(pod.Exists && !runs, time.Now())

		present := pod.Exists || runs
		if present == wantPresent {
			return ctx.Err() == nil
		}

		select {
		case <-changed:
		case <-time.After(k.interval):
		case <-ctx.Done():
		}
	}
	return false
}

func (k *KubeProxy) setDown(down bool, now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case !down:
		k.downSince = time.Time{}
	case k.downSince.IsZero():
		k.downSince = now
	}
}

// Problems reports that the ports are left to a kube-proxy that does not run.
func (k *KubeProxy) Problems() problem.List {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.downSince.IsZero() || time.Since(k.downSince) < kubeProxyTimeout {
		return nil
	}
	return problem.List{problem.New(problem.Listen,
		"load balancer health checks of this node fail: their ports are left to kube-proxy, whose "+
			"pod has not been ready for over a minute").
		Advise("fix that pod, or remove kube-proxy").
		Began(k.downSince)}
}

// responds reports whether kube-proxy serves modeURL.
func (k *KubeProxy) responds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, healthCheckTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, k.modeURL, nil)
	if err != nil {
		return false
	}

	// Unlike a client, a transport follows no redirects.
	transport := &http.Transport{DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()

	const maxLength = 16
	mode, err := io.ReadAll(io.LimitReader(response.Body, maxLength))
	return err == nil && slices.Contains([]string{"iptables", "ipvs", "nftables"}, string(mode))
}
