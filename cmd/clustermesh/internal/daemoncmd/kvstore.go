//go:build linux && !client

package daemoncmd

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"causeway/agent/host/hostgroup"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/peerstore"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/pki"
	"causeway/internal/ifaddr"
	"causeway/k8s"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
)

// NewKVStoreCommand returns "clustermesh kvstore", which runs a cluster's etcd.
func NewKVStoreCommand(e *cli.Env) *cobra.Command {
	var cfg server.Config
	var certs etcdCerts
	var members, podsOf, link string
	cmd := &cobra.Command{
		Use:   "kvstore",
		Short: "Run, initialize, back up or restore the cluster's etcd",
		Long: `Run the embedded etcd server, alone or, with --initial-cluster, as one of several
members. To use an existing etcd, see "clustermesh kvstore init".

Clients must use mTLS with a certificate from the cluster's CA. With --pki, the first
start generates these files:

  ca.crt ca.key          the CA
  server.crt server.key  the etcd server certificate
  agent.crt agent.key    without --node-credentials: the certificate of all agents

With --node-credentials, each node joins with a token from "clustermesh node token" and
can be revoked. Without it, copy ca.crt, agent.crt and agent.key to every node; all nodes
can then read the CA key from etcd. Adding the flag later migrates the running nodes.

The server renews its certificates while it runs, and agents renew their own copies. A
client also needs an etcd user; only agents and connected peers have one.

On the first start, members wait until all of them are running, in any order.
A member that has lost its data rejoins automatically once the others have quorum. This
requires the CA key in --pki; without it, the command prints the manual steps.

The command prints one line when etcd is ready, and stops on SIGINT or SIGTERM. While
etcd is down, agents use their last known state.`,
		Example: `  # Run etcd for the cluster east and generate certificates
  clustermesh kvstore --data-dir /var/lib/causeway/kvstore --listen-client 172.29.1.2:2379 \
      --pki /etc/causeway/pki --cluster east --node-credentials

  # Use your own certificates, then run "clustermesh kvstore init"
  clustermesh kvstore --data-dir /var/lib/causeway/kvstore --listen-client 172.29.1.2:2379 \
      --ca ca.crt --cert kvstore.crt --key kvstore.key

  # Run the first of three members; each needs the same ca.crt and ca.key
  clustermesh kvstore --data-dir /var/lib/causeway/kvstore --listen-client 172.29.1.2:2379 \
      --pki /etc/causeway/pki --cluster east --name a --listen-peer 172.29.1.2:2380 \
      --initial-cluster a=172.29.1.2:2380,b=172.29.1.3:2380,c=172.29.1.4:2380 \
      --initial-cluster-token east-1

  # Run a disposable instance without fsync
  clustermesh kvstore --data-dir /tmp/kvstore --listen-client 127.0.0.1:2379 \
      --pki /tmp/pki --cluster east --unsafe-no-fsync

  # Inspect the data, in a node's /var/lib/causeway/credentials
  etcdctl --endpoints https://172.29.1.2:2379 --cacert ca.crt --cert node.pem --key node.pem \
      get --prefix causeway/v1/`,
		Args:          cobra.NoArgs,
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
			defer stop()
			if err := hostgroup.AwaitStore(ctx, certs.dir); err != nil {
				return err
			}
			ctx, cancel, err := listenOnInterface(ctx, link, &cfg)
			if err != nil {
				return err
			}
			defer cancel()
			cfg.LogOutput = cmd.ErrOrStderr()
			for _, address := range []*string{&cfg.ListenClient, &cfg.Members.ListenPeer} {
				*address = withBrackets(*address)
			}
			if podsOf != "" {
				var err error
				if cfg.Roster, err = resolvePodsOf(podsOf); err != nil {
					return err
				}
			}
			if members != "" {
				var err error
				if cfg.Members.Initial, err = server.ParseMembers(members); err != nil {
					return cli.UsageError("--initial-cluster: %v", err)
				}
			}
			if err := certs.checkHolder(cfg); err != nil {
				return err
			}
			trimMemory(cmd)
			_ = setTimerSlack(agentTimerSlack) // It only saves CPU.
			certs.holder.inKubernetes = podsOf != ""
			cfg.Confinement = nodecreds.Rules{Cluster: certs.cluster}
			cfg.Filter = peerstore.ReadFilter{Cluster: certs.cluster}
			cfg.Limited = func(user string) bool { _, peer := pki.ClusterOf(user); return peer }
			ready := func(addr net.Addr) {
				fmt.Fprintf(cmd.OutOrStdout(), "kvstore: ready, serving %s from %s\n", addr, cfg.DataDir)
			}
			if certs.dir == "" {
				cfg.Ready = ready
				return ifaddr.Changed(ctx, server.Serve(ctx, cfg))
			}
			certs.now, certs.log = time.Now, cmd.ErrOrStderr()
			return ifaddr.Changed(ctx, certs.serve(ctx, cfg, ready))
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&cfg.DataDir, "data-dir", "", "data `DIR`, created if missing (required)")
	flags.StringVar(&cfg.ListenClient, "listen-client", "", "`HOST:PORT` to listen on for clients (required)")
	flags.StringVar(&link, "interface", "", "with --listen-client :PORT, use the IPv4 address of the interface `NAME`, and exit if it changes")
	flags.StringVar(&cfg.AdvertiseClient, "advertise-client", "", "`HOST:PORT` advertised to clients (default: --listen-client)")
	flags.StringVar(&certs.dir, "pki", "", "`DIR` in which to generate and renew certificates; replaces --ca, --cert and --key")
	flags.StringVar(&certs.cluster, "cluster", "", "cluster `NAME`, with --pki")
	flags.StringSliceVar(&certs.hosts, "hosts", nil, "additional `HOSTS` (names or IPs) for the server certificate, with --pki")
	flags.StringVar(&cfg.Members.ListenPeer, "listen-peer", "", "`HOST:PORT` to listen on for other members")
	flags.StringVar(&members, "initial-cluster", "", "all `MEMBERS`, including this one, as NAME=HOST:PORT,...; used only with a new data directory")
	flags.StringVar(&cfg.Members.Token, "initial-cluster-token", "", "`TOKEN` unique to this etcd cluster; used only with a new data directory")
	flags.StringVar(&podsOf, "resolve-pods-of", "", "resolve member names under `SERVICE.NAMESPACE` through the API server, because cluster DNS may not be up yet")
	flags.StringVar(&cfg.ListenHealth, "listen-health", "", "loopback `HOST:PORT` for unauthenticated /livez, /readyz and /metrics (default: disabled)")
	flags.StringVar(&cfg.CAFile, "ca", "", "CA certificate `FILE` (PEM) for verifying clients")
	flags.StringVar(&cfg.CertFile, "cert", "", "server certificate `FILE` (PEM), valid for --listen-client")
	flags.StringVar(&cfg.KeyFile, "key", "", "server key `FILE` (PEM)")
	flags.StringVar(&cfg.Name, "name", "kvstore", "this member's `NAME` in --initial-cluster")
	flags.StringVar(&cfg.LogLevel, "log-level", "warn", "etcd log `LEVEL`: debug, info, warn or error")
	flags.Int64Var(&cfg.QuotaBytes, "quota-backend-bytes", 0, "database size limit in `BYTES` (default: a quarter of the volume, at most 2 GiB)")
	flags.BoolVar(&cfg.UnsafeNoFsync, "unsafe-no-fsync", false,
		"skip fsync; data survives a process crash but can be lost or corrupted by a power failure or kernel crash")
	certs.holder.add(flags)
	cli.RequireFlags(cmd, "data-dir", "listen-client")
	cmd.MarkFlagsRequiredTogether("pki", "cluster")
	cmd.MarkFlagsRequiredTogether("ca", "cert", "key")
	cmd.MarkFlagsMutuallyExclusive("pki", "ca")
	cmd.MarkFlagsOneRequired("pki", "ca")
	cmd.AddCommand(newKVStoreInitCommand(), newKVStoreBackupCommand(e), newKVStoreRestoreCommand(e))
	return cmd
}

// listenOnInterface applies --interface. The context ends when the address changes.
func listenOnInterface(
	ctx context.Context, name string, cfg *server.Config,
) (context.Context, context.CancelFunc, error) {
	if name == "" {
		return ctx, func() {}, nil
	}
	if host, _, err := net.SplitHostPort(cfg.ListenClient); err != nil || host != "" {
		return nil, nil, cli.UsageError("--interface requires --listen-client :PORT, without a host")
	}
	address, err := ifaddr.Of(name)
	if err != nil {
		return nil, nil, err
	}
	cfg.ListenClient = address.String() + cfg.ListenClient
	ctx, cancel := ifaddr.While(ctx, name, address)
	return ctx, cancel, nil
}

// withBrackets adds the brackets to an IPv6 host:port, because a pod gets its own
// IP without them.
func withBrackets(address string) string {
	if end := strings.LastIndexByte(address, ':'); end >= 0 {
		if host, err := netip.ParseAddr(address[:end]); err == nil && host.Is6() {
			return net.JoinHostPort(host.String(), address[end+1:])
		}
	}
	return address
}

// resolvePodsOf makes the whole process resolve the pods of a headless Service, because
// etcd takes no resolver. It returns the roster if a controller manages the members.
func resolvePodsOf(of string) (roster func(context.Context) (etcd.Roster, error), err error) {
	service, namespace, ok := strings.Cut(of, ".")
	if !ok {
		return nil, cli.UsageError("--resolve-pods-of %q: want SERVICE.NAMESPACE", of)
	}
	rest, err := k8s.RESTConfig("", "", true)
	if err != nil {
		return nil, err
	}
	resolver, err := k8s.PodResolver(rest, service, namespace)
	if err != nil {
		return nil, err
	}
	net.DefaultResolver = resolver
	if os.Getenv(etcdkeeper.Env) == "" {
		return nil, nil
	}
	client, err := etcdkeeper.NewClient(rest, namespace)
	return func(ctx context.Context) (r etcd.Roster, err error) {
		stored, err := client.Record(ctx)
		if stored == nil {
			return r, cmp.Or(err, fmt.Errorf("the ConfigMap %s does not exist", etcdkeeper.StateName))
		}
		r.Token = stored.State.ClusterToken()
		if stored.State.Survivor {
			r.Survivor = plan.PodName(stored.State.Slots[0].Index)
		}
		r.Members, err = server.ParseMembers(stored.Members)
		return r, err
	}, err
}

// newKVStoreInitCommand returns "clustermesh kvstore init", which initializes an
// external etcd.
func newKVStoreInitCommand() *cobra.Command {
	var endpoints []string
	var caFile, keyFile string
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Initialize an external etcd",
		Long: `Initialize a running etcd for Causeway: create the agents' user, enable authentication,
and store the CA that agents use to admit peers. The command is idempotent. Use a
dedicated etcd.

etcd must authenticate clients only by certificates from this CA (its client-cert-auth
and trusted-ca-file settings). Its server certificate must come from the same CA and
cover the addresses that all clusters use. Agents need a client certificate with the
common name "agent".`,
		Example: `  clustermesh kvstore init --endpoints https://172.29.1.2:2379 --ca ca.crt --ca-key ca.key

  # Several members
  clustermesh kvstore init --endpoints https://172.29.1.2:2379,https://172.29.1.3:2379 \
      --ca ca.crt --ca-key ca.key`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
			defer stop()
			ca, err := pki.ReadAuthority(caFile, keyFile)
			if err != nil {
				return err
			}
			root, err := castore.RootConfig(endpoints, ca, time.Now())
			if err != nil {
				return err
			}
			if err := prepareShared(ctx, root, ca, false); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "kvstore: ready for agents with certificates for user %q, signed by CA %.16s…\n", pki.UserAgent, ca.Fingerprint())
			return nil
		},
	}
	flags := cmd.Flags()
	flags.StringSliceVar(&endpoints, "endpoints", nil, "`URLS` of the etcd members (required)")
	flags.StringVar(&caFile, "ca", "", "CA certificate `FILE` (PEM, required)")
	flags.StringVar(&keyFile, "ca-key", "", "CA key `FILE` (PEM), readable only by its owner (required)")
	cli.RequireFlags(cmd, "endpoints", "ca", "ca-key")
	return cmd
}
