//go:build linux && !client

package peercmd

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"causeway/agent"
	"causeway/agent/host/hostgroup"
	"causeway/clustermesh/peering/records"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/upgrade"
	"causeway/internal/yamlfile"
	"causeway/observe/api"
)

const joinConnectTimeout = 5 * time.Minute

// connectionFlags apply only to a group's first host.
var connectionFlags = []string{"path", "introduce", "export", "import"}

type joinFlags struct {
	group, name, address, config string
	resume, replace              bool
	request                      api.ConnectRequest
}

func NewJoinCommand(e *cli.Env) *cobra.Command {
	var f joinFlags
	cmd := &cobra.Command{
		Use:   "join",
		Short: "Join this host to a mesh",
		Long: `Configure and start Causeway on a Linux host without Kubernetes. It needs root, and reads
a token from stdin:

  from "token create" in a cluster           starts a group of hosts, and connects it
  from "node token" on a group's first host  adds this host to that group

A group is one cluster of the mesh. Its first host also runs its etcd and holds its CA.
Its hosts must reach each other directly. They can be behind NAT together, if the cluster
exposes a transit port. Addresses and CIDRs are chosen automatically. With --introduce
here and on "token create", the group also connects to the cluster's peers.

The host keeps its networks, and does not become a router. If ufw or firewalld is active,
Causeway's own ports are opened there for private networks.

A join that fails or is interrupted restores the host, and keeps the token valid. Repeating
it is safe, and connects the clusters that it has missed.

A copy of a joined machine stays out of the mesh. --replace lets it take the original's place.

Exit codes:
  0    joined
  1    failed
  2    usage error
  130  interrupted`,
		Example: `  clustermesh token create --context east | ssh root@vm1 clustermesh join --group vms
  ssh root@vm1 clustermesh node token vm2 | ssh root@vm2 clustermesh join
  clustermesh join --export shop --import none <token`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 && !slices.Equal(args, []string{"-"}) {
				return cli.UsageError("join reads the token from stdin, because other users can see arguments: " +
					"run it without one, and paste or pipe the token")
			}
			return nil
		},
		ValidArgsFunction: cobra.NoFileCompletions,
		PreRunE:           onThisHost,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.replace {
				return hostgroup.Replace(cmd.Context(), progressOf(e))
			}
			if f.resume {
				return hostgroup.Resume(cmd.Context(), progressOf(e))
			}
			return f.join(cmd, e)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.group, "group", "", "the new group's cluster `NAME` (default: the node's name)")
	flags.StringVar(&f.name, "name", "", "node `NAME` of a first host, or with a group token (default: the host name)")
	flags.StringVar(&f.address, "address", "", "this host's fixed `IP` (default: follow the interface toward the mesh)")
	flags.StringVar(&f.config, "config", "", "`FILE` with agent settings that replace the automatic ones")
	flags.BoolVar(&f.resume, "resume", false, "only start the services of a host that has joined, without a token")
	flags.BoolVar(&f.replace, "replace", false, "resume on a copy of a host, such as a snapshot, whose original is gone")
	flags.StringVar(&f.request.Path, "path", "", "force a `PATH`: direct, public, transit, transit-udp or transit-tcp")
	introduceFlag(cmd, &f.request.Introduce, "connect to the cluster's peers too, if the token agrees")
	scopeFlags(cmd, &f.request.Scope)
	e.DetailsFlag(cmd, "show every check")
	_ = cmd.RegisterFlagCompletionFunc("path", cobra.FixedCompletions(pathChoices(), cobra.ShellCompDirectiveNoFileComp))
	for _, name := range append([]string{"group", "name", "address", "config"}, connectionFlags...) {
		cmd.MarkFlagsMutuallyExclusive("resume", name)
		cmd.MarkFlagsMutuallyExclusive("replace", name)
	}
	return cmd
}

func (f *joinFlags) join(cmd *cobra.Command, e *cli.Env) error {
	cfg, err := f.settings()
	if err != nil {
		return err
	}
	cn := connector{&e.Console}
	req := f.request
	defaultImport(cmd, &req.Scope, "import")
	if err := records.PathChoice(req.Path).Check(); err != nil {
		return cli.UsageError("--path: %v", err)
	}
	if req.Token, err = cn.tokenArgument(cmd.Context(), []string{"-"}); err != nil {
		return err
	}
	if i := slices.IndexFunc(connectionFlags, cmd.Flags().Changed); i >= 0 && hostgroup.IsJoinToken(req.Token) {
		return cli.UsageError("--%s applies to a whole group: see clustermesh peers on its first host", connectionFlags[i])
	}

	connect := func(ctx context.Context, admin *api.Client, missing string) (bool, error) {
		req.Missing = missing
		v := &connectView{p: cn.Printer(), out: cn.Out, f: render.FormatTable, token: req.Token, live: cn.Terminal}
		err := cn.showJoin(ctx, admin, req, joinConnectTimeout, v)
		return v.connected, err
	}

	return hostgroup.Join(cmd.Context(), hostgroup.Options{
		Token: req.Token, Config: cfg, Print: progressOf(e),
		Customized: f.config != "", Isolated: !bool(req.Introduce) || req.Scope.Limited(),
		Connect:  func(ctx context.Context, admin *api.Client) (bool, error) { return connect(ctx, admin, "") },
		Complete: connect,
	})
}

func readSettings(name string, cfg *agent.Config) error {
	text, err := yamlfile.ReadFile(name, yamlfile.Small.Bytes)
	if err != nil {
		return err
	}
	file, err := yamlfile.ParseOne(text)
	if err != nil {
		return err
	}

	if err := upgrade.CheckSettings(file.JSON); err != nil {
		return err
	}
	return file.Unmarshal(cfg)
}

func (f *joinFlags) settings() (cfg agent.Config, err error) {
	cfg.HostDNS.Enabled = true
	if f.config != "" {
		if err := readSettings(f.config, &cfg); err != nil {
			return cfg, cli.UsageError("--config %s: %v", f.config, err)
		}
	}
	if f.address != "" {
		if cfg.Node.Address, err = netip.ParseAddr(f.address); err != nil {
			return cfg, cli.UsageError("--address %q: must be an IP address", f.address)
		}
	}
	cfg.Cluster.Name, cfg.Node.Name = cmp.Or(f.group, cfg.Cluster.Name), cmp.Or(f.name, cfg.Node.Name)
	return cfg, nil
}

// onThisHost rejects the flags with which a user means another machine.
func onThisHost(cmd *cobra.Command, _ []string) error {
	for _, name := range []string{"node", "dir", "socket"} {
		if cmd.Flags().Changed(name) {
			return cli.UsageError("%s changes the host that it runs on: remove --%s", cmd.CommandPath(), name)
		}
	}
	return nil
}

func progressOf(e *cli.Env) hostgroup.Printer {
	line := func(format string, args ...any) string {
		return render.Printable(cli.HideTokens(fmt.Sprintf(format, args...)))
	}
	return hostgroup.Printer{
		Progress: func(format string, args ...any) { fmt.Fprintln(e.Out, line(format, args...)) },
		Warning:  func(format string, args ...any) { e.Warnf("%s", line(format, args...)) },
	}
}

// NewSuperviseCommand returns the command that "join" starts without systemd.
func NewSuperviseCommand() *cobra.Command {
	return &cobra.Command{
		Use: "supervise SERVICE", Short: "Keep a joined host's service running", Hidden: true,
		Long:      `Run a joined host's agent or kvstore, and restart it whenever it exits.`,
		Example:   "  clustermesh supervise agent",
		ValidArgs: []string{"agent", "kvstore"}, Args: cobra.MatchAll(cobra.ExactArgs(1), cobra.OnlyValidArgs),
		RunE: func(cmd *cobra.Command, args []string) error { return hostgroup.Supervise(cmd.Context(), args[0]) },
	}
}
