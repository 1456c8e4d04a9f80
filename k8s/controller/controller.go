// Package controller does the work that happens once per Kubernetes cluster and
// needs more privileges than agents have.
//
// Every replica caches the objects. The one that is elected in the cluster's
// etcd translates Gateway API and Ingress objects, and assigns load balancer
// IPs. Agents keep serving the stored rows while no controller runs.
package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/ca/caholder"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/upstream"
	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/controller/pool"
	"causeway/k8s/nodecidrs"
	"causeway/k8s/objects"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/lb/gateway"
	"causeway/lb/routing/publish"
)

// Config configures a controller.
type Config struct {
	// Kubeconfig and Context select the API server. If both are empty, the pod's
	// service account is used.
	Kubeconfig, Context string
	Etcd                Etcd
	// Gateway enables Gateway API and Ingress. The access controls of Services need no setting.
	Gateway bool
	// Translation applies to both. The controller sets its InPool, BundleVersion and DNSZones.
	Translation gateway.Config
	// Pool holds the addresses for LoadBalancer Services. It may be empty.
	Pool pool.Pool
	// NodeCIDRs are the pools from which Nodes get their pod CIDRs, if there are any.
	NodeCIDRs nodecidrs.Pools
	// TaintNewNodes keeps pods off a new Node until its agent has started.
	TaintNewNodes bool
	// DNSZones are the zones of global DNS, as in the agents' configuration.
	DNSZones []string
	// ExternalBackendCIDRs are those in which a Service's external host may resolve.
	ExternalBackendCIDRs []netip.Prefix
	// ResolvConf lists the name servers for that. The default is /etc/resolv.conf.
	ResolvConf string
	// TLSInspection requires NodeAPI.
	TLSInspection TLSInspection
	// NodeAPI configures the server that agents call.
	NodeAPI NodeAPI
	// WorkloadIdentity configures the issuance of SVIDs.
	WorkloadIdentity WorkloadIdentity
	SPIFFE           SPIFFE
	Holder           Holder
	ClientSecrets    ClientSecrets
	// HealthSocket is the Unix socket that [Ready] queries, or empty for none.
	HealthSocket string
	Log          *slog.Logger
}

const (
	// pollInterval is how often the state of the watches is checked.
	pollInterval = 100 * time.Millisecond
	// maxStale is how long a leader stays while it cannot watch the API server.
	maxStale = 5 * time.Second
)

type controller struct {
	Config
	instance string
	api      *objects.Client
	reader   *objects.Reader
	store    kvstore.Store
	rest     *k8s.ClientConfig
	nodes    *nodeapi.Server  // nil if disabled
	holder   *caholder.Holder // nil if disabled
	// renewers obtain intermediate CAs while this replica leads.
	renewers []*upstream.Renewer
}

// Run runs a controller until ctx ends. It fails only for a bad configuration,
// and otherwise waits for the API server and etcd.
func Run(ctx context.Context, cfg Config) error {
	c, err := connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.store.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tasks, ctx := errgroup.WithContext(ctx)
	if err := c.newHolder(); err != nil {
		return err
	}
	if err := c.startKeeper(ctx, tasks); err != nil {
		return err
	}
	if err = c.startNodeAPI(ctx, tasks); err == nil { // It may add routes to the holder.
		err = c.startHolder(ctx, tasks)
	}
	if err == nil {
		err = c.startPeerList(ctx, tasks)
	}
	if err == nil {
		err = c.startClientSecrets(ctx, tasks)
	}
	if err == nil {
		err = c.startNodeCIDRs(ctx, tasks)
	}
	if err == nil {
		err = c.startTainter(ctx, tasks)
	}
	if err != nil {
		cancel()
		return errors.Join(err, tasks.Wait())
	}
	if cfg.HealthSocket != "" {
		tasks.Go(func() error { return serveHealth(ctx, cfg.HealthSocket, c.problem) })
	}
	tasks.Go(func() error { c.api.Run(ctx); return nil })
	tasks.Go(func() error { c.withdrawStates(ctx); return nil })
	tasks.Go(func() error { return c.campaign(ctx) })
	return tasks.Wait()
}

func connect(ctx context.Context, cfg Config) (*controller, error) {
	rest, err := k8s.RESTConfig(cfg.Kubeconfig, cfg.Context, cfg.Kubeconfig == "" && cfg.Context == "")
	if err != nil {
		return nil, err
	}
	host, _ := os.Hostname() // It only labels the leader key and Events.
	c := &controller{Config: cfg, rest: rest, instance: fmt.Sprintf("%s-%d", host, os.Getpid())}
	c.api, err = objects.New(objects.Config{
		REST: rest, Gateway: cfg.Gateway, Namespace: cfg.Holder.Namespace, Instance: c.instance, Log: cfg.Log,
	})
	if err != nil {
		return nil, err
	}
	if c.reader, err = objects.NewReader(rest); err != nil {
		return nil, err
	}
	store, err := cfg.Etcd.config(cfg.Log)
	if err != nil {
		return nil, err
	}
	if store.Dial, err = k8s.PodDialer(rest, cfg.Etcd.Endpoints); err != nil {
		return nil, err
	}
	// The connection outlives ctx, so that a shutdown can release the leader key.
	c.store, err = etcd.Dial(context.WithoutCancel(ctx), store)
	return c, err
}

// problem returns why this replica could not lead or serve agents now.
func (c *controller) problem() error {
	if err := c.api.Problem(); err != nil {
		return fmt.Errorf("kubernetes: %w", err)
	}
	if status := c.store.Status(); !status.Connected || status.Denied {
		return fmt.Errorf("etcd at %v is unavailable: %s", status.Endpoints, status.LastError)
	}
	if c.nodes != nil {
		if err := c.nodes.Problem(); err != nil {
			return fmt.Errorf("node API: %w", err)
		}
	}
	return nil
}

// campaign takes part in the election while the cache is current. A leader with
// an incomplete or stale cache would delete or revert rows.
func (c *controller) campaign(ctx context.Context) error {
	for c.awaitCache(ctx) == nil {
		c.Log.Info("synced with the API server; waiting for leadership")
		current, cancel := context.WithCancel(ctx)
		go func() {
			defer cancel()
			c.awaitStale(current)
		}()
		err := publish.Lead(current, c.store, publish.Config{Holder: c.instance, Log: c.Log}, c.lead)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitCache returns nil once the cache is current.
func (c *controller) awaitCache(ctx context.Context) error {
	warnAt := time.Now().Add(maxStale)
	for ctx.Err() == nil {
		problem := c.api.Problem()
		if problem == nil {
			return nil
		}
		if time.Now().After(warnAt) {
			warnAt = time.Now().Add(time.Minute)
			c.Log.Warn("waiting for the API server; the stored configuration stays in effect", "error", problem)
		}
		wait.Sleep(ctx, pollInterval)
	}
	return errors.Join(c.api.Problem(), ctx.Err())
}

// awaitStale returns when the watches have failed for maxStale, or ctx ends.
func (c *controller) awaitStale(ctx context.Context) {
	for healthy := time.Now(); ctx.Err() == nil; wait.Sleep(ctx, time.Second) {
		if problem := c.api.Problem(); problem == nil {
			healthy = time.Now()
		} else if time.Since(healthy) > maxStale {
			c.Log.Warn("leaving the election until the API server is available", "error", problem)
			return
		}
	}
}
