//go:build linux && !client

package daemoncmd

import (
	"context"
	"net"
	"sync"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s"
	"causeway/k8s/clustersetdns"
	"causeway/k8s/imports"

	"github.com/spf13/cobra"
)

func NewDNSCommand() *cobra.Command {
	var listen, kubeconfig, kubeContext string
	cmd := &cobra.Command{
		Use:   "dns",
		Short: "Run the DNS server for clusterset.local",
		Long: `Answer queries for clusterset.local from the cluster's ServiceImports, until SIGINT or
SIGTERM. "clustermesh install --clusterset-dns" deploys it, for clusters whose DNS can only
forward the zone (see docs/use/share.md#serviceexports). It listens once it has listed all imports.`,
		Example: "  clustermesh dns --context east --listen 127.0.0.1:1053",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			trimMemory(cmd)
			if _, _, err := net.SplitHostPort(listen); err != nil {
				return cli.UsageError("--listen %q: must be HOST:PORT", listen)
			}
			rest, err := k8s.RESTConfig(kubeconfig, kubeContext, kubeconfig == "" && kubeContext == "")
			if err != nil {
				return cli.UsageError("%v", err)
			}
			return serveDNS(cmd.Context(), rest, listen)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&listen, "listen", "127.0.0.1:1053", "`HOST:PORT` for UDP and TCP")
	flags.StringVar(&kubeconfig, "kubeconfig", "", "kubeconfig `FILE` (default: the pod's service account)")
	flags.StringVar(&kubeContext, "context", "", "kubeconfig context `NAME`")
	return cmd
}

func serveDNS(ctx context.Context, rest *k8s.ClientConfig, listen string) error {
	log, err := newLogger("info")
	if err != nil {
		return err
	}
	cache, err := imports.New(rest, log)
	if err != nil {
		return err
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() { cache.Run(ctx) })
	// Resolvers would cache the NXDOMAIN of an incomplete list.
	if !cache.Synced(ctx) {
		return nil
	}
	udp, err := net.ListenPacket("udp", listen)
	if err != nil {
		return err
	}
	defer udp.Close()
	tcp, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	log.Info("serving "+clustersetdns.Zone, "address", listen)
	return clustersetdns.Serve(ctx, cache, udp, tcp)
}
