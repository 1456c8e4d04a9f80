package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/k8s"
	"causeway/k8s/etcdkeeper"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// etcdPart is the client of the local etcd, which need not be reachable yet.
type etcdPart struct {
	cfg    Config
	log    *slog.Logger
	roster *clustermesh.Roster

	client kvstore.Store
	// resolver resolves the names of etcd's pods. It is nil if etcd does not
	// run in Kubernetes.
	resolver *net.Resolver
	// slots holds the URLs of all pods that an installation's etcd may have.
	slots []string
}

func (p *etcdPart) Start(ctx context.Context, r *runner) (err error) {
	k := p.cfg.KVStore
	name := p.cfg.Cluster.Name
	if err := p.setupResolver(); err != nil {
		return err
	}

	p.client, err = etcd.Dial(ctx, etcd.Config{
		Endpoints: k.Endpoints, Spare: p.slots, CAFile: k.CAFile, CertFile: k.CertFile, KeyFile: k.KeyFile,
		Log: p.log.With("store", name), Dial: p.dialer(),
		Inspect: true, Nodes: p.roster.Nodes,
	})
	if err != nil {
		return fmt.Errorf("etcd of cluster %s: %w", name, err)
	}

	if err := p.reportMembers(ctx, r); err != nil {
		return errors.Join(err, p.Close())
	}
	return nil
}

func (p *etcdPart) Close() error { return p.client.Close() }

// podName parses the DNS name of a headless Service's pod,
// POD.SERVICE.NAMESPACE.svc.
func podName(host string) (service, namespace string, ok bool) {
	parts := strings.Split(host, ".")
	if len(parts) != 4 || parts[3] != "svc" {
		return "", "", false
	}
	return parts[1], parts[2], true
}

// setupResolver resolves the names of etcd's pods through the API server,
// because cluster DNS may be unreachable until this agent runs.
func (p *etcdPart) setupResolver() error {
	if !p.cfg.Kubernetes.Enabled() {
		return nil
	}
	for _, endpoint := range p.cfg.KVStore.Endpoints {
		service, namespace, ok := podName(endpointHost(endpoint))
		if !ok {
			continue
		}
		k := p.cfg.Kubernetes
		rest, err := k8s.AgentRESTConfig(k.Kubeconfig, k.Context, k.InCluster)
		if err != nil {
			return err
		}
		_, p.slots = etcdkeeper.Slots(p.cfg.KVStore.Endpoints)
		p.resolver, err = k8s.PodResolver(rest, service, namespace)
		return err
	}
	return nil
}

// dialer returns the dialer for the local etcd, or nil for the default.
func (p *etcdPart) dialer() func(ctx context.Context, address string) (net.Conn, error) {
	if p.resolver == nil {
		return nil
	}
	d := &net.Dialer{Resolver: p.resolver}
	return func(ctx context.Context, address string) (net.Conn, error) { return d.DialContext(ctx, "tcp", address) }
}

func endpointHost(endpoint string) string {
	if u, err := url.Parse(endpoint); err == nil && u.Host != "" {
		return u.Hostname()
	}
	host, _, err := net.SplitHostPort(endpoint)
	if err != nil {
		return endpoint
	}
	return host
}

// resolveEndpoints replaces the names of etcd's pods, which other clusters
// cannot resolve, with their addresses. It omits pods without an address, and
// fails if no endpoint remains.
func (p *etcdPart) resolveEndpoints(ctx context.Context, endpoints []string) (out []string, err error) {
	var lookupErr error
	if _, slots := etcdkeeper.Slots(endpoints); slots != nil && p.resolver != nil {
		endpoints = slots // Members are added and moved without a new configuration.
	}
	for _, endpoint := range endpoints {
		host := endpointHost(endpoint)
		if _, _, pod := podName(host); !pod || p.resolver == nil {
			out = append(out, endpoint)
			continue
		}
		addresses, err := p.resolver.LookupHost(ctx, host)
		if err != nil {
			lookupErr = errors.Join(lookupErr, err)
			continue
		}
		_, port, err := net.SplitHostPort(strings.TrimPrefix(endpoint, "https://"))
		if err != nil {
			return nil, fmt.Errorf("etcd endpoint %q: %w; want https://host:port", endpoint, err)
		}
		out = append(out, "https://"+net.JoinHostPort(addresses[0], port))
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("cannot determine where other clusters reach this cluster's etcd: %w", lookupErr)
	}
	return out, nil
}

// tryCertTimeout limits the test of a new client certificate.
const tryCertTimeout = 3 * time.Second

// tryCert implements peers.Config.TryCert.
func (p *etcdPart) tryCert(ctx context.Context, pair pki.Pair) error {
	ctx, cancel := context.WithTimeout(ctx, tryCertTimeout)
	defer cancel()
	cert, err := pair.TLS()
	if err != nil {
		return err
	}
	ca, err := os.ReadFile(p.cfg.KVStore.CAFile)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	store, err := etcd.Dial(ctx, etcd.Config{
		Endpoints: slices.Clone(p.cfg.KVStore.Endpoints), Spare: p.slots, Dial: p.dialer(),
		TLS: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12},
	})
	if err != nil {
		return err
	}
	defer store.Close()
	_, err = store.Get(ctx, identity.ClusterKey)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil
	}
	return err
}
