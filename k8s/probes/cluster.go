// Package probes creates and deletes the Kubernetes objects of "clustermesh
// connectivity test". All of them are in a namespace that is unique to a run, and
// it changes nothing outside such namespaces.
package probes

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"

	"causeway/k8s"
	"causeway/k8s/install"
	"causeway/k8s/relay"
	"causeway/k8s/remote"
	"causeway/observe/diagnose/connectivity"
	"causeway/observe/diagnose/connectivity/probe"
)

// Options adjust the probe pods.
type Options struct {
	// Image replaces the agents' image.
	Image string
	// NodeSelector restricts the nodes, in the syntax of kubectl --selector.
	NodeSelector string
	// Lifetime is when pods that are not kept stop by themselves, in case the run
	// is killed.
	Lifetime time.Duration
}

// Cluster implements [connectivity.Probes] for one run in one cluster.
type Cluster struct {
	Options
	rest *rest.Config
	core rest.Interface
	// agents is empty if the agents do not run in pods.
	agents []corev1.Pod

	plan connectivity.Plan
	// stopHeartbeat is nil until the namespace may exist.
	stopHeartbeat func()
	// others are the other runs' namespaces, as they were at listed.
	others []corev1.Namespace
	listed time.Time
}

// Open returns a client without connecting.
func Open(cfg *rest.Config, o Options) (*Cluster, error) {
	if _, err := labels.Parse(o.NodeSelector); err != nil {
		return nil, fmt.Errorf("node selector: %w", err)
	}
	cfg = rest.CopyConfig(cfg)
	cfg.UserAgent = "clustermesh"
	cfg.QPS = 50
	cfg.Burst = 100
	core, err := k8s.CoreClient(cfg)
	return &Cluster{Options: o, rest: cfg, core: core}, err
}

// FindAgents looks for the installation. It must precede DialAgent and Deploy.
func (c *Cluster) FindAgents(ctx context.Context) error {
	var pods corev1.PodList
	err := c.core.Get().Resource("pods").Param("labelSelector", labels.SelectorFromSet(install.AgentLabels()).String()).
		Do(ctx).Into(&pods)
	if err != nil {
		return fmt.Errorf("find the agents at %s: %w", c.rest.Host, err)
	}
	c.agents = pods.Items
	if len(c.agents) == 0 && c.Image == "" {
		return fmt.Errorf("%w: run clustermesh install, or specify --image if the agents do not run in pods",
			remote.ErrNotInstalled)
	}
	return nil
}

// DialAgent connects to the local API of any agent.
func (c *Cluster) DialAgent(ctx context.Context) (net.Conn, error) {
	if len(c.agents) == 0 {
		return relay.Dial(ctx, c.rest, relay.Queries, "")
	}
	return remote.Reach(ctx, c.rest, remote.Place{Cluster: c.rest.Host, Namespace: c.agents[0].Namespace})
}

// Probe implements [connectivity.Probes].
func (c *Cluster) Probe(ctx context.Context, pod string, batch probe.Batch) (results []probe.Result, err error) {
	in, err := json.Marshal(batch)
	if err != nil {
		return nil, err
	}
	container, err := remote.InPod(c.rest, c.plan.Namespace, pod, containerName)
	if err != nil {
		return nil, err
	}
	var out, problems bytes.Buffer
	if err := container.Run(ctx, []string{"connectivity", "probe"}, bytes.NewReader(in), &out, &problems); err != nil {
		if errors.As(err, new(*remote.ExitError)) {
			err = fmt.Errorf("%w: %s", err, strings.TrimSpace(problems.String()))
		}
		return nil, cmp.Or(ctx.Err(), err)
	}
	err = json.Unmarshal(out.Bytes(), &results)
	return results, err
}

// create posts an object in the run's namespace, and decodes the result into it.
// An empty group is the core API.
func (c *Cluster) create(ctx context.Context, groupVersion, resource string, object any) error {
	prefix := "/apis/" + groupVersion
	if groupVersion == "" {
		prefix = "/api/v1"
	}
	body, err := json.Marshal(object)
	if err != nil {
		return err
	}
	result := c.core.Post().AbsPath(prefix, "namespaces", c.plan.Namespace, resource).
		SetHeader("Content-Type", "application/json").SetHeader("Accept", "application/json").Body(body).Do(ctx)
	if err := result.Error(); err != nil {
		return explain("create "+resource, err)
	}
	body, _ = result.Raw()
	return json.Unmarshal(body, object)
}

func explain(action string, err error) error {
	if apierrors.IsForbidden(err) {
		return fmt.Errorf("%s: %w; docs/use/troubleshooting.md#connectivity-test lists what RBAC and admission policies must allow",
			action, err)
	}
	return fmt.Errorf("%s: %w", action, err)
}

// poll calls done until it returns true or an error, or ctx ends.
func poll(ctx context.Context, done func() (bool, error)) error {
	for {
		if ok, err := done(); ok || err != nil {
			return cmp.Or(ctx.Err(), err)
		}
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
