//go:build linux && !client

package daemoncmd

import (
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/peering/castore"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/pki"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
)

// certsInterval is how often the certificates are checked. It is short because a
// corrected clock can invalidate them at any time, which locks out all clients.
const certsInterval = 5 * time.Second

// etcdCerts manages the certificate directory of a cluster's etcd.
type etcdCerts struct {
	dir, cluster string
	hosts        []string // in addition to the hosts of the addresses
	now          func() time.Time
	log          io.Writer
	holder       holderFlags
}

// serve runs etcd and certificate renewal until ctx ends or either fails. It
// calls ready once etcd has its users and the CA.
func (c *etcdCerts) serve(ctx context.Context, cfg server.Config, ready func(net.Addr)) error {
	hosts := slices.Clone(c.hosts)
	for _, address := range []string{cfg.ListenClient, cfg.AdvertiseClient, cfg.Members.Initial[cfg.Name]} {
		if host, _, err := net.SplitHostPort(address); err == nil {
			hosts = append(hosts, host)
		} else if address != "" {
			return cli.UsageError("address %q: %v: want host:port", address, err)
		}
	}
	ca, err := c.ensure(hosts)
	if err != nil {
		return err
	}
	if ca == nil && c.holder.nodeCredentials {
		return cli.UsageError("--node-credentials needs the CA key, but %s has no %s.key", c.dir, pki.FileAuthority)
	}
	cfg.CAFile = filepath.Join(c.dir, pki.FileAuthority+".crt")
	cfg.CertFile = filepath.Join(c.dir, pki.FileServer+".crt")
	cfg.KeyFile = filepath.Join(c.dir, pki.FileServer+".key")
	if ca != nil {
		cfg.Root = func(members []string) (etcd.Config, error) { return castore.RootConfig(members, ca, c.now()) }
	}
	addresses := make(chan net.Addr, 1)
	cfg.Ready = func(addr net.Addr) { addresses <- addr }

	g, ctx := errgroup.WithContext(ctx)
	ctx, stop := context.WithCancel(ctx)
	g.Go(func() error {
		defer stop()
		return server.Serve(ctx, cfg)
	})
	g.Go(func() error {
		select {
		case <-ctx.Done():
			return nil
		case addr := <-addresses:
			prepared := func() {
				g.Go(func() error { return ignoreCanceled(ctx, c.keepPeerList(ctx, addr, ca)) })
				ready(addr)
			}
			if c.holder.nodeCredentials {
				return ignoreCanceled(ctx, c.serveHolder(ctx, addr, ca, prepared))
			}
			if err := c.prepare(ctx, addr, ca); err != nil {
				return ignoreCanceled(ctx, err)
			}
			prepared()
			return nil
		}
	})
	g.Go(func() error { c.renew(ctx, hosts); return nil })
	return g.Wait()
}

func (c *etcdCerts) ensure(hosts []string) (*pki.Authority, error) {
	if c.holder.nodeCredentials {
		return pki.EnsureServer(c.dir, c.cluster, hosts, c.now())
	}
	return pki.Ensure(c.dir, c.cluster, hosts, c.now())
}

// ignoreCanceled returns err unless the cancellation of ctx caused it.
func ignoreCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// prepare writes the users and the CA to etcd.
func (c *etcdCerts) prepare(ctx context.Context, addr net.Addr, ca *pki.Authority) error {
	if ca == nil {
		fmt.Fprintf(c.log, "kvstore: %s is missing from %s, so the etcd users were not created: see clustermesh kvstore init\n", pki.FileAuthority+".key", c.dir)
		return nil
	}
	endpoint, err := dialAddress(addr)
	if err != nil {
		return err
	}
	root, err := castore.RootConfig([]string{endpoint}, ca, c.now())
	if err != nil {
		return err
	}
	return prepareShared(ctx, root, ca, c.holder.inKubernetes)
}

// dialAddress returns a local address for dialing a listener, which may be bound
// to a wildcard.
func dialAddress(addr net.Addr) (string, error) {
	host, port, err := net.SplitHostPort(addr.String())
	if err != nil {
		return "", fmt.Errorf("kvstore: address %s: %w", addr, err)
	}
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "localhost"
	}
	return net.JoinHostPort(host, port), nil
}

// renew renews certificates that are due, until ctx ends. etcd reloads them for
// every connection.
func (c *etcdCerts) renew(ctx context.Context, hosts []string) {
	ticker := time.NewTicker(certsInterval)
	defer ticker.Stop()
	for logged := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			if _, err := c.ensure(hosts); err == nil {
				logged = ""
			} else if err.Error() != logged {
				logged = err.Error()
				fmt.Fprintln(c.log, "kvstore: renewing certificates:", err)
			}
		}
	}
}
