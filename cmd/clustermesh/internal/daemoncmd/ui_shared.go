//go:build linux && !client

package daemoncmd

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"causeway/clustermesh/peering"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/pki"
	"causeway/internal/ports"
	"causeway/k8s"
	"causeway/k8s/install"
	"causeway/k8s/uiaccess"
	"causeway/observe/api"
	"causeway/observe/ui"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
)

type sharedUIFlags struct {
	cluster, listen, flowsListen, basePath string
	agents                                 []string
	agentPort                              uint16
	certs, kubeconfig, context             string
	proxy                                  uiaccess.Proxy
}

func NewSharedUICommand() *cobra.Command {
	var f sharedUIFlags
	cmd := &cobra.Command{
		Use:   "shared-ui",
		Short: "Run the web UI that teams share",
		Long: `Serve the web UI to authenticated users until SIGINT or SIGTERM. Each sees the namespaces
in which Kubernetes RBAC lets them list pods. "clustermesh install --ui" deploys it (see
docs/use/flows.md#shared-ui).`,
		Example: "  clustermesh shared-ui --context east --cluster east --agents 172.29.1.11 --certs certs",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return f.serve(cmd.Context()) },
	}
	flags := cmd.Flags()
	flags.StringVar(&f.cluster, "cluster", "", "the cluster's `NAME` (required)")
	flags.StringVar(&f.listen, "listen", "127.0.0.1:8080", "`HOST:PORT` for the pages")
	flags.StringVar(&f.flowsListen, "flows-listen", "", "`HOST:PORT` for \"clustermesh observe\" (default: disabled)")
	flags.StringVar(&f.basePath, "base-path", "", "`PATH` under which browsers see the UI")
	flags.StringSliceVar(&f.agents, "agents", nil, "`HOSTS` of interchangeable agents (required)")
	flags.Uint16Var(&f.agentPort, "agent-port", ports.UIAgent, "`PORT` of the agents' ui.listen")
	flags.StringVar(&f.certs, "certs", "", "`DIR` with ca.crt, tls.crt and tls.key for the agents (required)")
	flags.StringSliceVar(&f.proxy.Addresses, "trusted-proxies", nil,
		"`ADDRESSES` whose identity headers are accepted: IPs, CIDRs or DNS names")
	flags.StringVar(&f.proxy.UserHeader, "user-header", "", "`HEADER` with a proxy's user (default X-Forwarded-User)")
	flags.StringVar(&f.proxy.GroupsHeader, "groups-header", "", "`HEADER` with that user's groups (default: none)")
	flags.StringVar(&f.proxy.UserPrefix, "user-prefix", "", "`PREFIX` of that user's name in RBAC")
	flags.StringVar(&f.proxy.GroupPrefix, "group-prefix", "", "`PREFIX` of those groups' names in RBAC")
	flags.StringVar(&f.kubeconfig, "kubeconfig", "", "kubeconfig `FILE` (default: the pod's service account)")
	flags.StringVar(&f.context, "context", "", "kubeconfig context `NAME`")
	cli.RequireFlags(cmd, "cluster", "agents", "certs")
	return cmd
}

func (f *sharedUIFlags) serve(ctx context.Context) error {
	tasks, ctx := errgroup.WithContext(ctx)
	access, err := f.access(ctx)
	if err != nil {
		return cli.UsageError("%v", err)
	}
	dialer := &uiaccess.AgentDialer{CertDir: f.certs, ServerName: peering.HubbleServerName}
	for _, host := range f.agents {
		dialer.Addresses = append(dialer.Addresses, net.JoinHostPort(host, fmt.Sprint(f.agentPort)))
	}
	if _, err := dialer.TLS(); err != nil {
		return cli.UsageError("--certs: %v", err)
	}
	client := api.NewDialingClient(f.cluster, dialer.Dial).RequireSupported()
	defer client.Close()
	pages, err := net.Listen("tcp", f.listen)
	if err != nil {
		return cli.UsageError("--listen: %v", err)
	}
	defer pages.Close()
	if f.flowsListen != "" {
		flows, err := listenWithAnyCertificate(f.flowsListen)
		if err != nil {
			return cli.UsageError("--flows-listen: %v", err)
		}
		tasks.Go(func() error { return ui.ServeFlows(ctx, flows, access.CLI, client.Observer()) })
	}
	agent := ui.Agent{Name: "of " + f.cluster, Flags: []string{"--context", f.cluster}, API: client.ForCluster(), Flows: client.Observer()}
	tasks.Go(func() error { return ui.ServeShared(ctx, pages, f.basePath, access.Browser, agent) })
	return tasks.Wait()
}

func (f *sharedUIFlags) access(ctx context.Context) (*uiaccess.Access, error) {
	log, err := newLogger("info")
	if err != nil {
		return nil, err
	}
	rest, err := k8s.RESTConfig(f.kubeconfig, f.context, f.kubeconfig == "" && f.context == "")
	if err != nil {
		return nil, err
	}
	kube, err := uiaccess.Connect(rest)
	if err != nil {
		return nil, err
	}
	return uiaccess.New(ctx, kube, f.proxy, log)
}

// listenWithAnyCertificate encrypts connections from the API server's service
// proxy, which does not verify certificates.
func listenWithAnyCertificate(address string) (net.Listener, error) {
	ca, err := pki.NewAuthority(install.UIName, time.Now())
	if err != nil {
		return nil, err
	}
	cert, err := pki.Pair{Cert: ca.CertPEM(), Key: ca.KeyPEM()}.TLS()
	if err != nil {
		return nil, err
	}
	return tls.Listen("tcp", address, &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{cert}})
}
