package main

import (
	"context"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/daemoncmd"
	"causeway/cmd/clustermesh/internal/diagnosecmd"
	"causeway/cmd/clustermesh/internal/flowcmd"
	"causeway/cmd/clustermesh/internal/inspectcmd"
	"causeway/cmd/clustermesh/internal/installcmd"
	"causeway/cmd/clustermesh/internal/peercmd"
	"causeway/cmd/clustermesh/internal/servicecmd"
	"causeway/cmd/clustermesh/internal/testbedcmd"

	"github.com/spf13/cobra"
)

func init() { cobra.EnableCommandSorting = false } // keep the order of addCommands

// newRootCommand returns the command tree. *started becomes true once a command
// line has been parsed successfully.
func newRootCommand(e *cli.Env) (root *cobra.Command, started *bool) {
	started = new(bool)
	root = &cobra.Command{
		Use:   "clustermesh",
		Short: "Causeway connects clusters into one network",
		Long: `Causeway connects clusters into one network. Pods reach each other across clusters, and
a Service can have backends in any of them.`,
		Example: `  # Install, connect and check two Kubernetes clusters
  clustermesh install --context east --image $IMAGE
  clustermesh install --context west --image $IMAGE
  clustermesh connect --context east --to west
  clustermesh status --all-contexts`,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.Version = versionLine()
	root.SetVersionTemplate("{{.Version}}\n")
	root.Flags().Bool("version", false, "print the version")
	root.SetIn(e.In)
	root.SetOut(e.Out)
	root.SetErr(e.Err)
	cli.AddSocketFlags(root, e)
	cli.AddContextFlags(root, e)
	root.SetHelpFunc(func(c *cobra.Command, _ []string) { printHelp(e, c) })
	cli.ShortenHelp(root, "context", "all-contexts", "kubeconfig", "version")
	addCommands(root, e)
	addAliases(root)
	eachCommand(root, markArgumentErrors)
	applyContexts(root, e)
	markStart(root, started)
	return root, started
}

// addCommands adds the top-level commands, in the order in which --help-all lists them.
func addCommands(root *cobra.Command, e *cli.Env) {
	addGroup(root, "install", "Install on Kubernetes:",
		installcmd.NewInstallCommand(e),
		installcmd.NewUpgradeCommand(e),
		installcmd.NewRollbackCommand(e),
		installcmd.NewUninstallCommand(e),
		installcmd.NewValuesCommand(e),
		installcmd.NewHandoverCommand(e),
		installcmd.NewCRDsCommand(e),
		installcmd.NewDashboardsCommand(e),
		servicecmd.NewMigrateCommand(e, func(ctx context.Context, args []string) error {
			inner, _ := newRootCommand(new(*e))
			inner.SetArgs(args)
			return inner.ExecuteContext(ctx)
		}),
	)
	addGroup(root, "host", "Install on a Linux host:",
		peercmd.NewJoinCommand(e),
		peercmd.NewLeaveCommand(e),
	)
	addGroup(root, "join", "Connect clusters:",
		peercmd.NewTokenCommand(e),
		peercmd.NewConnectCommand(e),
		peercmd.NewPeersCommand(e),
		peercmd.NewDisconnectCommand(e),
		peercmd.NewHubCommand(e),
		peercmd.NewCertsCommand(e),
		diagnosecmd.NewConnectivityCommand(e),
		diagnosecmd.NewTroubleshootCommand(e),
		diagnosecmd.NewBundleCommand(e),
	)
	addGroup(root, "ask", "Inspect and manage:",
		inspectcmd.NewTopCommand(e),
		inspectcmd.NewUICommand(e),
		inspectcmd.NewStatusCommand(e),
		inspectcmd.NewEventsCommand(e),
		inspectcmd.NewMembersCommand(e),
		inspectcmd.NewDrainCommand(e),
		inspectcmd.NewEncryptionCommand(e),
		inspectcmd.NewKeyringCommand(e),
		inspectcmd.NewNodeCommand(e),
		inspectcmd.NewEndpointCommand(e),
		inspectcmd.NewIdentityCommand(e),
		inspectcmd.NewAddressCommand(e),
		servicecmd.NewApplyCommand(e),
		servicecmd.NewDeleteCommand(e),
		servicecmd.NewServiceCommand(e),
		flowcmd.NewFlowsCommand(e),
		flowcmd.NewObserveCommand(e),
		flowcmd.NewHubbleCommand(e),
		flowcmd.NewPolicyCommand(e),
		servicecmd.NewGatewayCommand(e),
		servicecmd.NewGlobalDNSCommand(e),
		inspectcmd.NewSVIDCommand(e),
		servicecmd.NewL7Command(e),
		inspectcmd.NewBPFCommand(e),
		inspectcmd.NewMetricsCommand(e),
	)
	addGroup(root, "run", "Node components:",
		daemoncmd.NewAgentCommand(),
		daemoncmd.NewControllerCommand(),
		daemoncmd.NewDNSCommand(),
		daemoncmd.NewSharedUICommand(),
		daemoncmd.NewProxyCommand(),
		daemoncmd.NewKVStoreCommand(e),
		daemoncmd.NewNetworkCommand(e),
		daemoncmd.NewPrepareNodeCommand(e),
		installcmd.NewPrepareClusterCommand(e),
		installcmd.NewPrepareGatewayCommand(e),
		installcmd.NewCleanNodesCommand(e),
	)
	addGroup(root, "try", "Local testing:",
		testbedcmd.NewDemoCommand(e),
		testbedcmd.NewTestbedCommand(e),
	)
	root.AddCommand(
		daemoncmd.NewDNSServerCommand(e),
		daemoncmd.NewHostDNSCommand(),
		newVersionCommand(e),
		daemoncmd.NewWireGuardCommand(e),
		daemoncmd.NewTransitCommand(e),
		daemoncmd.NewCNICommand(),
		installcmd.NewHandOnCommand(e),
		peercmd.NewSuperviseCommand(),
	)
}

// eachCommand visits a command and all its subcommands.
func eachCommand(c *cobra.Command, visit func(*cobra.Command)) {
	visit(c)
	for _, sub := range c.Commands() {
		eachCommand(sub, visit)
	}
}

// wrapEach wraps the RunE of a command and all its subcommands.
func wrapEach(c *cobra.Command, wrap func(func(*cobra.Command, []string) error) func(*cobra.Command, []string) error) {
	if c.RunE != nil {
		c.RunE = wrap(c.RunE)
	}
	for _, sub := range c.Commands() {
		wrapEach(sub, wrap)
	}
}

// markStart sets started when a command runs: its flags and arguments have been
// accepted by then.
func markStart(c *cobra.Command, started *bool) {
	wrapEach(c, func(inner func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
		return func(c *cobra.Command, args []string) error {
			*started = true
			return inner(c, args)
		}
	})
}

func addGroup(root *cobra.Command, id, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: id, Title: title})
	for _, c := range commands {
		c.GroupID = id
		root.AddCommand(c)
	}
}
