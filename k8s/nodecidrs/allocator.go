package nodecidrs

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"causeway/internal/wait"
	"causeway/k8s/internal/watch"
)

const (
	// A pass follows each added or deleted Node, but pauses for minInterval. Without
	// one, it repeats after idleInterval, or retryInterval while anything is wrong.
	minInterval   = time.Second
	retryInterval = 15 * time.Second
	idleInterval  = 10 * time.Minute
	passTimeout   = time.Minute
	// maxProblems bounds the lines in status, and the Events of a pass.
	maxProblems = 10
)

// An Allocator runs in a replica of the controller.
type Allocator struct {
	Client *Client
	Pools  Pools
	Log    *slog.Logger
}

// Run allocates until ctx ends.
func (a Allocator) Run(ctx context.Context) {
	changed := make(trigger, 1)
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		from := watch.From(a.Client.core, "nodes", "", "")
		watch.Run(ctx, watch.Kind{Name: "nodes", Example: &corev1.Node{}, From: from}, changed)
	})
	for ok := true; ok; ok = wait.Sleep(ctx, minInterval) {
		pause, err := a.pass(ctx)
		if apierrors.IsConflict(err) { // Another replica was first.
			continue
		} else if err != nil && ctx.Err() == nil {
			a.Log.Warn("failed to allocate node CIDRs; will retry", "error", err)
			pause = retryInterval
		}
		select {
		case <-changed:
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// pass returns when the next one is due. It uses no cache: a Node that is missing
// from a stale one would lose its claim.
func (a Allocator) pass(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	state, err := a.Client.state(ctx)
	if err != nil {
		return 0, err
	}
	var claims []claim
	if text := state.Data[claimsKey]; text != "" && json.Unmarshal([]byte(text), &claims) != nil {
		a.Log.Warn("the claims of node CIDRs are malformed; rebuilding them from the Nodes", "configMap", Name)
		claims = nil
	}
	nodes, err := a.Client.nodes(ctx)
	if err != nil {
		return 0, err
	}
	p := a.Pools.plan(claims, nodes, time.Now())
	if text := string(encode(p.claims)); text != state.Data[claimsKey] {
		state.Data = map[string]string{claimsKey: text}
		if err := a.Client.save(ctx, state); err != nil {
			return 0, err
		}
	}
	for _, n := range p.assign {
		if err := a.Client.assign(ctx, n); err == nil {
			a.Log.Info("allocated pod CIDRs", "node", n.Name, "cidrs", fmt.Sprint(n.CIDRs))
		} else if !apierrors.IsNotFound(err) {
			p.problems = append(p.problems, unassigned(n, reasonFailed, err))
		}
	}
	err = a.report(ctx, state, p.problems)
	switch {
	case p.early:
		return minInterval, err
	case len(p.problems) > 0:
		return retryInterval, err
	}
	return idleInterval, err
}

// report records problems as Events, and in the ConfigMap for the agents' status.
func (a Allocator) report(ctx context.Context, state *corev1.ConfigMap, problems []obstacle) error {
	var lines []string
	for _, p := range problems[:min(len(problems), maxProblems)] {
		lines = append(lines, strings.ReplaceAll(p.message, "\n", " "))
		if err := a.Client.warn(ctx, p); err != nil {
			a.Log.Warn("failed to record an Event", "message", p.message, "error", err)
		}
	}
	if more := len(problems) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf("the nodes' pod CIDRs have %d more problems", more))
	}
	text := strings.Join(lines, "\n")
	if text == state.Annotations[problemsKey] {
		return nil
	}
	metav1.SetMetaDataAnnotation(&state.ObjectMeta, problemsKey, text)
	return a.Client.save(ctx, state)
}

// trigger is a reflector's store that only signals added and deleted objects.
type trigger chan struct{}

func (t trigger) Add(any) error               { wait.Notify(t); return nil }
func (t trigger) Delete(any) error            { return t.Add(nil) }
func (t trigger) Replace([]any, string) error { return t.Add(nil) }
func (trigger) Update(any) error              { return nil }
func (trigger) Resync() error                 { return nil }

// Transformer keeps a streamed list out of memory.
func (trigger) Transformer() cache.TransformFunc {
	return func(any) (any, error) { return &metav1.ObjectMeta{}, nil }
}
