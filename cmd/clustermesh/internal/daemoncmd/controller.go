//go:build linux && !client

package daemoncmd

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"causeway/clustermesh/peering"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/internal/installopt"
	"causeway/k8s/controller"
	"causeway/k8s/controller/pool"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/globaldns"

	"github.com/spf13/cobra"
)

type controllerFlags struct {
	controller.Config
	remove                      bool
	pool, podCIDRs, external    []string
	addresses, ingress, logging string
	svidTTL                     string
	nodeAPI                     string
	jwt                         svid.JWTSettings
	nodeAPIPort                 uint16
}

func NewControllerCommand() *cobra.Command {
	var f controllerFlags
	cmd := &cobra.Command{
		Use:   "controller",
		Short: "Run the cluster's controller",
		Long: `Run the controller until SIGINT or SIGTERM. "clustermesh install" deploys it.

It translates the RoutePolicies and CiliumEnvoyConfigs of Services. With --gateway it
implements Gateway API and Ingress. With --address-pool it assigns addresses to
LoadBalancer Services. With --trust-domain it signs SVIDs for pods. Replicas elect a
leader in the cluster's etcd, and agents keep serving while no replica runs.`,
		Example: `  clustermesh controller --kubeconfig controller.kubeconfig --gateway \
    --etcd-endpoints https://172.29.1.2:2379 --ca ca.crt --ca-key ca.key \
    --address-pool 192.0.2.64/27`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := f.config()
			switch {
			case err != nil:
				return err
			case f.remove:
				return controller.Remove(cmd.Context(), cfg)
			}
			trimMemory(cmd)
			_ = setTimerSlack(agentTimerSlack) // It only saves CPU.
			go adaptGOMAXPROCS(cmd.Context())
			return controller.Run(cmd.Context(), cfg)
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&f.Gateway, "gateway", false, "implement Gateway API and Ingress")
	flags.StringSliceVar(&f.pool, "address-pool", nil, "`ADDRESSES` for LoadBalancer Services, as CIDR or FIRST-LAST (repeatable)")
	flags.StringVar(&f.addresses, "gateway-addresses", string(gateway.LoadBalancer), "default address `MODE` of gateways: loadbalancer or nodes")
	flags.StringVar(&f.ingress, "ingress-mode", "shared", "default load balancer `MODE` of Ingresses: shared or dedicated")
	flags.StringSliceVar(&f.DNSZones, "global-dns-zone", nil, "declare global DNS names in these `ZONES`")
	flags.StringSliceVar(&f.external, "external-backend-cidrs", nil,
		"`CIDRS` in which Services' external hosts may resolve (default: $"+install.ExternalCIDRsEnv+")")
	flags.StringVar(&f.ResolvConf, "resolv-conf", "/etc/resolv.conf", "`FILE` with the name servers for external hosts")
	flags.StringSliceVar(&f.podCIDRs, "node-cidrs-from", nil, "allocate the Nodes' pod CIDRs from these `CIDRS`")
	for name, value := range map[string]*int{
		"node-cidr-mask-size-ipv4": &f.NodeCIDRs.MaskSizeIPv4, "node-cidr-mask-size-ipv6": &f.NodeCIDRs.MaskSizeIPv6,
	} {
		flags.IntVar(value, name, 0, installopt.ByFlag(name).Usage)
	}
	flags.BoolVar(&f.Translation.Chained, "chained", false, "the agents run in chained mode")
	flags.StringVar(&f.Translation.Namespace, "namespace", install.DefaultNamespace, "Causeway's `NAMESPACE`")
	flags.StringVar(&f.nodeAPI, "node-api-address", "", "serve agents on this `IP`")
	flags.Uint16Var(&f.nodeAPIPort, "node-api-port", nodeapi.Port, "TCP `PORT` on which to serve agents")
	flags.StringVar(&f.WorkloadIdentity.TrustDomain, "trust-domain", "",
		"issue SVIDs in this trust `DOMAIN`; without --cluster, it must be CLUSTER.MESH")
	addSPIFFEControllerFlags(flags, &f.SPIFFE)
	addJWTFlags(flags, &f.jwt)
	flags.StringVar(&f.svidTTL, "svid-ttl", "", "SVID lifetime, a `DURATION` from 10s to 24h (default 1h)")
	flags.StringVar(&f.WorkloadIdentity.CASecret, "workload-ca-secret", "", "`NAME` of a Secret with the CA that signs SVIDs (default: a generated CA)")
	flags.StringVar(&f.ClientSecrets.UI, "ui-secret", "", "keep the shared UI's client certificate in this `SECRET`")
	flags.StringVar(&f.ClientSecrets.Hubble, "hubble-secret", "", "keep a client certificate for Hubble's API in this `SECRET`")
	flags.StringSliceVar(&f.Etcd.Endpoints, "etcd-endpoints", nil, "`URLS` of the cluster's etcd (required)")
	flags.BoolVar(&f.TLSInspection.Enabled, "tls-inspection", false, "give nodes the Secrets and CAs that their pods' policies need")
	for name, value := range map[string]*string{
		"workload-ca-issuer":   &f.WorkloadIdentity.CAIssuer,
		"inspection-ca-issuer": &f.TLSInspection.CAIssuer,
		"inspection-ca-secret": &f.TLSInspection.CASecret,
	} {
		flags.StringVar(value, name, "", installopt.ByFlag(name).Usage)
	}
	flags.StringVar(&f.TLSInspection.Cluster, "cluster", "", "the cluster's `NAME`, for peering and --tls-inspection")
	flags.BoolVar(&f.Holder.NodeCredentials, "node-credentials", false, "agents have their own credentials and no CA key")
	flags.Uint16Var(&f.Holder.Port, "holder-port", peering.DefaultHolderPort, "TCP `PORT` to which agents forward peering, with --node-credentials")
	flags.StringVar(&f.Holder.Socket, "admin-socket", "", "Unix socket `PATH` for commands that need the CA key (default: admin.sock beside --health-socket)")
	flags.StringVar(&f.Etcd.CAFile, "ca", "", "the cluster's CA certificate `FILE` (required)")
	flags.StringVar(&f.Etcd.CAKeyFile, "ca-key", "", "CA key `FILE`, to issue the etcd client certificate in memory")
	flags.StringVar(&f.Etcd.CertFile, "cert", "", "etcd client certificate `FILE`, instead of --ca-key")
	flags.StringVar(&f.Etcd.KeyFile, "key", "", "etcd client key `FILE`, with --cert")
	flags.StringVar(&f.Kubeconfig, "kubeconfig", "", "kubeconfig `FILE` (default: the pod's service account)")
	flags.StringVar(&f.Context, "context", "", "kubeconfig context `NAME`")
	flags.StringVar(&f.HealthSocket, "health-socket", "", "Unix socket `PATH` for \"controller ready\"")
	flags.StringVar(&f.logging, "log-level", "info", "log `LEVEL`: debug, info, warn or error")
	flags.BoolVar(&f.remove, "remove", false, "delete all gateway configuration and generated Services, and exit; without --address-pool, also release assigned addresses")
	cli.RequireFlags(cmd, "etcd-endpoints", "ca")
	cmd.MarkFlagsRequiredTogether("cert", "key")
	cmd.MarkFlagsMutuallyExclusive("ca-key", "cert")
	cmd.MarkFlagsOneRequired("ca-key", "cert")
	cmd.AddCommand(newControllerReadyCommand())
	return cmd
}

func (f *controllerFlags) config() (cfg controller.Config, err error) {
	cfg = f.Config
	cfg.TaintNewNodes = f.Translation.Chained // In cni mode, pods wait for the agent anyway.
	if cfg.Pool, err = pool.Parse(f.pool); err != nil {
		return cfg, cli.UsageError("--address-pool: %v", err)
	}
	for _, text := range f.podCIDRs {
		cidr, err := netip.ParsePrefix(text)
		cfg.NodeCIDRs.CIDRs = append(cfg.NodeCIDRs.CIDRs, cidr)
		if err == nil {
			err = cfg.NodeCIDRs.Check()
		}
		if err != nil {
			return cfg, cli.UsageError("--node-cidrs-from: %v", err)
		}
	}
	if inherited := os.Getenv(install.ExternalCIDRsEnv); f.external == nil && inherited != "" && inherited != "none" {
		f.external = strings.Split(inherited, ",")
	}
	for _, text := range f.external {
		cidr, err := netip.ParsePrefix(text)
		cfg.ExternalBackendCIDRs = append(cfg.ExternalBackendCIDRs, cidr)
		if err == nil {
			err = lb.CheckExternalCIDRs(cfg.ExternalBackendCIDRs)
		}
		if err != nil {
			return cfg, cli.UsageError("--external-backend-cidrs: %v", err)
		}
	}
	for _, zone := range cfg.DNSZones {
		if err := globaldns.CheckDomain(zone); err != nil {
			return cfg, cli.UsageError("--global-dns-zone: %v", err)
		}
	}
	cfg.Translation.Addresses = gateway.AddressMode(f.addresses)
	cfg.Translation.DedicatedIngress = f.ingress == "dedicated"
	switch {
	case cfg.Translation.Addresses != gateway.LoadBalancer && cfg.Translation.Addresses != gateway.Nodes:
		return cfg, cli.UsageError("--gateway-addresses %q: must be loadbalancer or nodes", f.addresses)
	case f.ingress != "shared" && f.ingress != "dedicated":
		return cfg, cli.UsageError("--ingress-mode %q: must be shared or dedicated", f.ingress)
	}
	cfg.WorkloadIdentity.StateSecret = install.WorkloadCAName
	if cfg.WorkloadIdentity.JWT, err = parseJWTFlags(f.jwt, cfg.WorkloadIdentity.TrustDomain); err != nil {
		return cfg, err
	}
	if cfg.WorkloadIdentity.TTL, err = svid.ParseTTL(f.svidTTL); err != nil {
		return cfg, cli.UsageError("--svid-ttl: %v", err)
	}
	if cfg.WorkloadIdentity.TrustDomain != "" && f.nodeAPI == "" {
		return cfg, cli.UsageError("--trust-domain requires --node-api-address")
	}
	if err := checkSPIFFEControllerFlags(cfg); err != nil {
		return cfg, err
	}
	if f.nodeAPI != "" {
		ip, err := netip.ParseAddr(f.nodeAPI)
		if err != nil || ip.IsUnspecified() {
			return cfg, cli.UsageError("--node-api-address %q: must be an IP of this machine that agents can reach", f.nodeAPI)
		}
		cfg.NodeAPI = controller.NodeAPI{Address: netip.AddrPortFrom(ip, f.nodeAPIPort), Namespace: f.Translation.Namespace, ServiceAccount: install.AgentName}
	}
	if in := cfg.TLSInspection; in.Enabled && (in.Cluster == "" || f.nodeAPI == "") {
		return cfg, cli.UsageError("--tls-inspection requires --cluster and --node-api-address")
	}
	switch w, in := cfg.WorkloadIdentity, cfg.TLSInspection; {
	case w.CAIssuer != "" && (w.TrustDomain == "" || w.CASecret != ""):
		return cfg, cli.UsageError("--workload-ca-issuer requires --trust-domain, and excludes --workload-ca-secret")
	case in.CAIssuer+in.CASecret != "" && !in.Enabled, in.CAIssuer != "" && in.CASecret != "":
		return cfg, cli.UsageError(
			"--inspection-ca-issuer and --inspection-ca-secret require --tls-inspection, and exclude each other")
	}
	cfg.Holder.Cluster = cfg.TLSInspection.Cluster
	cfg.Holder.Namespace = f.Translation.Namespace
	if h := cfg.Holder; h.NodeCredentials && (h.Cluster == "" || f.nodeAPI == "" || cfg.Etcd.CAKeyFile == "") {
		return cfg, cli.UsageError("--node-credentials requires --cluster, --node-api-address and --ca-key")
	}
	if cfg.Holder.Socket == "" && cfg.HealthSocket != "" {
		cfg.Holder.Socket = filepath.Join(filepath.Dir(cfg.HealthSocket), filepath.Base(install.ControllerSocket))
	}
	cfg.Etcd.Managed = os.Getenv(etcdkeeper.Env) != ""
	cfg.Log, err = newLogger(f.logging)
	return cfg, err
}

func newControllerReadyCommand() *cobra.Command {
	var socket string
	cmd := &cobra.Command{
		Use:   "ready",
		Short: "Check whether a controller is ready",
		Long: `Exit with 0 if the controller has listed all objects and can reach etcd, whether it is
the leader or on standby. Otherwise print the reason.`,
		Example: "  clustermesh controller ready --health-socket /run/controller/health.sock",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := controller.Ready(cmd.Context(), socket); err != nil {
				return err
			}
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "ready")
			return err
		},
	}
	cmd.Flags().StringVar(&socket, "health-socket", "", "the controller's health socket `PATH` (required)")
	cli.RequireFlags(cmd, "health-socket")
	return cmd
}
