// Package gate decides which pods of a chained cluster may start while their
// agent cannot attach them, as when etcd is down.
//
// Such a pod has only the primary CNI plugin's network, and the agent attaches
// it later. etcd's own volume may depend on it, so the gate must not use etcd,
// the tables or the datapath.
package gate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"causeway/k8s/boot"
	"causeway/policy"
)

// Cluster reads from the API server. It is implemented by k8s.Boot.
type Cluster interface {
	Pod(ctx context.Context, namespace, name, uid string) (boot.BootPod, error)
	HasPolicies(ctx context.Context) (bool, error)
	Shared(ctx context.Context) (bool, error)
}

// Config holds the dependencies of a Gate.
type Config struct {
	Cluster Cluster
	Mode    policy.Mode
	// Exposed reports whether an unattached pod could reach other clusters, where
	// masquerading would give it its node's identity.
	Exposed func() bool
	// Encrypts means that pod traffic within the cluster must be encrypted, which
	// an unattached pod's may not be.
	Encrypts bool
	// Marker is the file that lets the plugin start pods while no agent runs.
	Marker string
	Log    *slog.Logger
}

// Gate is safe for concurrent use.
type Gate struct {
	cfg Config

	mu sync.Mutex
	// held has the recent rejections, by pod.
	held map[string]rejection
}

type rejection struct {
	reason error
	until  time.Time
}

const (
	// holdTime is how long a rejection is reused. The plugin retries five times a
	// second.
	holdTime = 15 * time.Second
	// readTimeout limits the reads for one decision.
	readTimeout = 10 * time.Second
)

// New returns a Gate.
func New(cfg Config) *Gate { return &Gate{cfg: cfg, held: map[string]rejection{}} }

// Admit returns nil if a pod may start unattached, and otherwise why it must wait. shared
// is true if the caller knows of a policy from another cluster, or of a pod guard. It reads
// the API server without a cache, since it is used only during outages.
func (g *Gate) Admit(ctx context.Context, namespace, name, uid string, shared bool) error {
	id := namespace + "/" + name
	now := time.Now()
	g.mu.Lock()
	maps.DeleteFunc(g.held, func(_ string, r rejection) bool { return now.After(r.until) })
	earlier := g.held[id+"/"+uid].reason
	g.mu.Unlock()
	if earlier != nil {
		return earlier
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	pod, err := g.cfg.Cluster.Pod(ctx, namespace, name, uid)
	if err == nil && !shared {
		shared, err = g.cfg.Cluster.Shared(ctx)
	}
	if err != nil {
		return fmt.Errorf("its policies are unknown: %w", err)
	}
	if g.cfg.Mode.Closed() {
		pod.Selected = "the policy mode always"
	} else if !g.cfg.Mode.Enforces() {
		pod.Selected = ""
		shared = false
	}
	reason := mustWait(pod, shared, g.cfg.Exposed())
	if reason == nil && g.cfg.Encrypts && !pod.Essential {
		reason = errors.New("its traffic must be encrypted")
	}
	if reason != nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.held[id+"/"+uid] = rejection{reason, now.Add(holdTime)}
		return reason
	}
	if pod.Selected != "" {
		g.cfg.Log.Warn("an essential pod starts unattached; its policy is not enforced until it is attached",
			"pod", id, "policy", pod.Selected)
	} else {
		g.cfg.Log.Info("a pod starts unattached", "pod", id)
	}
	return nil
}

// mustWait returns why a pod may not start unattached, or nil.
func mustWait(pod boot.BootPod, shared, exposed bool) error {
	switch {
	case pod.Essential:
		return nil
	case pod.Selected != "":
		return fmt.Errorf("%s selects it", pod.Selected)
	case shared:
		return errors.New("a policy that another cluster shares, or a Service's authentication, may apply to it")
	case exposed && !pod.System:
		return errors.New("it could reach other clusters with its node's identity")
	}
	return nil
}
