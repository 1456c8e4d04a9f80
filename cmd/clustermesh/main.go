// Command clustermesh is Causeway's single binary. It contains the node agent,
// the CLI that queries and controls it, and a test-bed that runs whole clusters
// on one machine.
//
// main.go holds the shared code, and each command has its own file. Files with
// the constraint "linux && !client" hold the commands that need Linux. client.go
// replaces them on macOS and Windows, and on Linux with the build tag "client".
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"causeway/agent/api"
	_ "causeway/cmd/clustermesh/heap" // no collection while the program starts
	"causeway/internal/helmvalues"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// Exit codes; docs/use/cli.md lists them.
const (
	exitOK          = 0
	exitFailed      = 1   // it failed, or status found problems
	exitNotAsked    = 2   // wrong usage, or no agent there to ask
	exitInterrupted = 130 // Ctrl-C or SIGTERM ended it early
)

// env holds the commands' dependencies, so that tests can run them in process.
// Its own methods select the agent or cluster that a command queries.
type env struct {
	console
	connect func(socket string) *api.Client
	testbed testbedSockets
	// context is the kubeconfig context being queried, through a client from
	// inCluster. If it is empty, commands use an agent's socket.
	context   string
	inCluster func(cmd *cobra.Command, context, node string) (*api.Client, error)
	// lacksAuthority reports whether a context's CA Secret is known to be missing.
	lacksAuthority func(ctx context.Context, cmd *cobra.Command, context string) bool
	// adminInCluster is inCluster for adminClient.
	adminInCluster func(cmd *cobra.Command, context string) (*api.Client, error)
	// execInCluster is inCluster without the relay. See streamingClient.
	execInCluster func(cmd *cobra.Command, context string) (*api.Client, error)
	// allContexts is set by --all-contexts, so some contexts may lack Causeway.
	allContexts bool
}

// console holds the standard streams, and the settings that format output.
type console struct {
	in       io.Reader
	out, err io.Writer
	// terminal, terminalIn and terminalErr are true if out, in and err are
	// terminals. Hints for people are written to err only if it is one.
	terminal, terminalIn, terminalErr bool

	now    func() time.Time
	getenv func(string) string
	// width returns the terminal's width. Tables are truncated to it, unless wide
	// is set.
	width func() int
	wide  bool
	// verbose gives a terminal the full output, which pipes always get.
	verbose bool
}

// exitError ends the program with a code of its own. Without err, nothing is printed.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string {
	if e.err == nil {
		return fmt.Sprintf("exit code %d", e.code)
	}
	return e.err.Error()
}

func (e *exitError) Unwrap() error { return e.err }

// usageError says that the command line is wrong.
func usageError(format string, args ...any) error {
	return &exitError{exitNotAsked, fmt.Errorf(format, args...)}
}

func main() {
	runIfPlugin()
	os.Exit(run(contextOfSignals(), &env{
		console: console{
			in:          os.Stdin,
			out:         os.Stdout,
			err:         os.Stderr,
			terminal:    isScreen(os.Stdout),
			terminalIn:  term.IsTerminal(int(os.Stdin.Fd())),
			terminalErr: isScreen(os.Stderr),
			now:         time.Now,
			getenv:      os.Getenv,
			width: func() int {
				width, _, _ := term.GetSize(int(os.Stdout.Fd())) // 0 if unknown
				return width
			},
		},
		connect:        api.NewClient,
		testbed:        localTestbed{},
		inCluster:      clusterClient,
		adminInCluster: clusterAdminClient,
		lacksAuthority: lacksAuthority,
		execInCluster:  execClient,
	}, os.Args[1:]))
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, e *env, args []string) int {
	root, started := newRootCommand(e)
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	code := exitCode(ctx, err, *started)
	var silent *exitError
	if err != nil && !(errors.As(err, &silent) && silent.err == nil) {
		text := clean(hideTokens(err.Error()))
		if helmvalues.Managed() { // An agent's fatal error appears in its pod's status.
			text = helmvalues.Advice(text)
		}
		fmt.Fprintln(e.err, "error:", text)
	}
	return code
}

// exitCode returns what err means to the caller; started tells whether the command line was understood.
func exitCode(ctx context.Context, err error, started bool) int {
	var exit *exitError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &exit):
		return exit.code
	case !started, errors.Is(err, api.ErrNoAgent):
		return exitNotAsked
	case ctx.Err() != nil && errors.Is(err, context.Canceled):
		return exitInterrupted
	}
	return exitFailed
}

// clean makes an error's text safe for a terminal, whatever a manifest or a peer put into
// it. It is one line, unless it quotes the end of a log.
func clean(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	for i, l := range lines {
		lines[i] = printable(l)
	}
	return strings.Join(lines, "\n")
}

func init() { cobra.EnableCommandSorting = false } // the order below is that of use

// newRootCommand returns the whole command tree, and what tells afterwards whether the command line was understood.
func newRootCommand(e *env) (root *cobra.Command, started *bool) {
	started = new(bool)
	root = &cobra.Command{
		Use:   "clustermesh",
		Short: "Causeway connects clusters into one network",
		Long: `Causeway connects clusters into one network. Pods reach each other across clusters, and
a Service can have backends in any of them.`,
		Example: `  # Install, connect and check two Kubernetes clusters
  clustermesh install --context east --image registry.example.com/causeway/clustermesh:v1
  clustermesh install --context west --image registry.example.com/causeway/clustermesh:v1
  clustermesh connect --context east --to west
  clustermesh status --all-contexts

  # Try it on this machine
  clustermesh demo`,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.Version = versionLine()
	root.SetVersionTemplate("{{.Version}}\n")
	root.Flags().Bool("version", false, "print the version")
	root.SetIn(e.in)
	root.SetOut(e.out)
	root.SetErr(e.err)
	addSocketFlags(root, e)
	addContextFlags(root, e)
	root.SetUsageFunc(printUsage)
	addGroup(root, "install", "Install on Kubernetes:", newInstallCommand(e), newUpgradeCommand(e), newRollbackCommand(e),
		newUninstallCommand(e), newValuesCommand(e), newHandoverCommand(e), newCRDsCommand(e), newDashboardsCommand(e))
	addGroup(root, "join", "Connect clusters:",
		newTokenCommand(e), newConnectCommand(e), newPeersCommand(e), newDisconnectCommand(e),
		newHubCommand(e), newCertsCommand(e), newConnectivityCommand(e), newTroubleshootCommand(e), newBundleCommand(e))
	addGroup(root, "ask", "Inspect and manage:",
		newTopCommand(e), newUICommand(e), newStatusCommand(e), newMembersCommand(e), newDrainCommand(e), newEncryptionCommand(e), newKeyringCommand(e), newNodeCommand(e), newEndpointCommand(e), newIdentityCommand(e),
		newAddressCommand(e), newServiceCommand(e), newFlowsCommand(e), newObserveCommand(e), newHubbleCommand(e), newPolicyCommand(e), newGatewayCommand(e),
		newGlobalDNSCommand(e), newSVIDCommand(e), newL7Command(e), newBPFCommand(e), newMetricsCommand(e))
	addGroup(root, "run", "Node components:", newAgentCommand(), newControllerCommand(), newDNSCommand(), newSharedUICommand(), newProxyCommand(), newKVStoreCommand(e), newPrepareNodeCommand(e), newPrepareClusterCommand(e), newPrepareGatewayCommand(e), newCleanNodesCommand(e))
	addGroup(root, "try", "Local testing:", newDemoCommand(e), newTestbedCommand(e), newSimCommand(e))
	root.AddCommand(newDNSServerCommand(e))
	root.AddCommand(newVersionCommand(e), newWireGuardCommand(e), newTransitCommand(e), newCNICommand(), newHandOnCommand(e))
	askInContexts(root, e)
	markStart(root, started)
	return root, started
}

// askInContexts has the commands that ask or change a cluster do so in all contexts that they are given.
func askInContexts(root *cobra.Command, e *env) {
	for _, c := range root.Commands() {
		switch {
		case c.Name() == "top", c.Name() == "ui", c.Name() == "connectivity": // which use all at once
		case c.Name() == "kvstore":
			c.RunE = noContext(c.RunE)
			for _, sub := range c.Commands() {
				if sub.Name() == "init" {
					sub.RunE = noContext(sub.RunE)
				} else {
					sub.RunE = e.eachContext(sub.RunE)
				}
			}
		case c.GroupID == "join" || c.GroupID == "ask":
			wrapEach(c, e.eachContext)
		default:
			wrapEach(c, noContext)
		}
	}
}

// wrapEach puts something around what a command and those below it do.
func wrapEach(c *cobra.Command, wrap func(func(*cobra.Command, []string) error) func(*cobra.Command, []string) error) {
	if c.RunE != nil {
		c.RunE = wrap(c.RunE)
	}
	for _, sub := range c.Commands() {
		wrapEach(sub, wrap)
	}
}

// markStart sets started when a command runs: its flags and arguments have been accepted by then.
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

// family returns a command that only holds others, and refuses a name that it doesn't hold.
func family(use, short, example string, commands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{
		Use:     use,
		Short:   short,
		Example: example,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usageError("unknown command %q for %q: see %s --help", args[0], c.CommandPath(), c.CommandPath())
			}
			return nil
		},
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(commands...)
	return c
}

// require marks flags that must be given.
func require(cmd *cobra.Command, names ...string) {
	for _, name := range names {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err) // a name that isn't among the flags
		}
	}
}
