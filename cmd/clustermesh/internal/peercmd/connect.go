package peercmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/clustermesh/peering/records"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

// connector implements the connect command.
type connector struct{ *cli.Console }

func NewConnectCommand(e *cli.Env) *cobra.Command {
	req := api.ConnectRequest{}
	var timeout time.Duration
	var kube kubeConnect
	var manifests manifestFlags
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "connect [TOKEN]",
		Short: "Connect this cluster to another",
		Long: `Connect this cluster to the cluster that issued TOKEN.
Preflight checks run before any change. The command succeeds once probes cross the pod
network in both directions, and rolls back otherwise.

With --introduce here and on "token create", each cluster also connects to the other's
present and future peers. That is the default with --context and --to, where
--introduce=false turns it off. If only one of the additional peers fails, the error
names it and the others stay connected.

If both clusters have peers, their meshes are merged without interrupting traffic: with
introductions every cluster of one connects to every cluster of the other.
A merge that cannot finish continues in the background, and "clustermesh status" shows it.

It finds the best path that works: direct between the node IPs, between the nodes' public
addresses (1:1 NAT), or through transit nodes over UDP or else TLS. If only one cluster
exposes a transit port, TOKEN must come from that cluster. If neither does, --via
connects them through a third that does: see "clustermesh hub allow".

A connection with an expired certificate is replaced, and one that is down gets the peer's
current addresses. Any other existing connection must be disconnected first. To change only
its path, use "clustermesh peers set-path".

--export and --import limit the connection to some of this cluster's namespaces, and rule
out introductions. An omitted --import equals --export. The other cluster sets its own
limits with the same flags of "token create", or with --to-export and --to-import. To
change them later, use "peers set-scope".
A former peer gets no more than its earlier scope, unless you pass --allow-wider-access.

With --context and --to, the token is created and used through the two API servers and
never shown. --dry-run instead prints Peering resources that connect the two clusters
once they are applied. Causeway need not be installed yet.

TOKEN may also be the name of a file. The token is read from stdin if TOKEN is "-", or if
it is omitted and stdin is not a terminal. Both keep it out of the process list.

Without --context, the cluster is that of this machine's agent, or else of the current
context.

Exit codes:
  0    connected in both directions
  1    rejected, timed out, or not connected to every peer
  2    usage error, or no agent found
  130  interrupted and rolled back, unless a merge continues`,
		Example: `  # Connect two Kubernetes clusters
  clustermesh connect --context east --to west

  # Write manifests that do the same, for kubectl apply or Git
  clustermesh connect --context east --to west --dry-run --output-dir clusters

  # Use a token from "clustermesh token create"
  clustermesh connect TOKEN --context east
  clustermesh connect --context east <token
  clustermesh token create --node east/node1 | clustermesh connect --node west/node1

  # Also connect to the other cluster's peers
  ssh west1 clustermesh token create --introduce | clustermesh connect - --introduce

  # Show a partner one namespace, and use none of its backends
  clustermesh connect TOKEN --export shop --import none

  # Use transit nodes even if the nodes could reach each other
  clustermesh connect TOKEN --path transit

  # Stream progress events
  clustermesh connect - -o json | jq .check`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			if timeout <= 0 {
				return cli.UsageError("--timeout %s: must be positive, such as 60s", timeout)
			}
			if err := records.PathChoice(req.Path).Check(); err != nil {
				return cli.UsageError("--path: %v", err)
			}
			if req.Path == string(records.ChooseAuto) {
				req.Path = "" // Manifests omit the default.
			}
			if req.Widen && manifests.wanted() {
				return cli.UsageError("--%s does not apply to Peerings: edit spec.export and spec.import", widenFlag)
			}
			if bool(req.Introduce) && manifests.wanted() {
				return cli.UsageError("--introduce does not apply to Peerings: set spec.introduce and spec.acceptIntroductions")
			}
			defaultImport(cmd, &req.Scope, "import")
			defaultImport(cmd, &kube.toScope, "to-import")
			manifests.ends[0].Scope = req.Scope
			manifests.ends[1].Scope = kube.toScope
			manifests.path = req.Path
			manifests.via = req.Via

			if err := kube.selectClusters(e, cmd); err != nil {
				return err
			}
			switch {
			case manifests.wanted():
				return connector{&e.Console}.printPeerings(cmd.Context(), manifests, kube, args, f)
			case kube.hasBoth():
				return connector{&e.Console}.connectContexts(cmd, kube, args, req, timeout, f)
			}
			return connectByToken(e, cmd, kube, args, req, timeout, f)
		},
	}
	e.OutputFlag(cmd, &f)
	e.DetailsFlag(cmd, "show every check")
	kube.add(cmd)
	manifests.add(cmd)
	cmd.Flags().BoolVar(&req.Widen, widenFlag, false, "lift the scope and disconnects of earlier connections")
	scopeFlags(cmd, &req.Scope)
	introduceFlag(cmd, &req.Introduce, "connect to each other's peers too, if the token agrees (default with --to)")
	cmd.Flags().StringVar(&req.Path, "path", string(records.ChooseAuto), "force a `PATH`: direct, public, transit, transit-udp or transit-tcp")
	_ = cmd.RegisterFlagCompletionFunc("path", cobra.FixedCompletions(pathChoices(), cobra.ShellCompDirectiveNoFileComp)) // The flag exists.
	cmd.Flags().StringVar(&req.Via, "via", "", "connect through the `HUB`, a transit peer of both clusters")
	cmd.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "time to wait before rolling back")
	return cmd
}

func pathChoices() (all []string) {
	for _, c := range records.PathChoices {
		all = append(all, string(c))
	}
	return all
}

// noPathError is the failure of a connect that could not reach the other cluster.
type noPathError struct{ error }

// join connects, and shows the progress. It returns the last event.
func (cn connector) join(
	ctx context.Context, c *api.Client, req api.ConnectRequest, timeout time.Duration, f render.Format,
) (api.ConnectEvent, error) {
	v := &connectView{p: cn.Printer(), out: cn.Out, f: f, token: req.Token, live: cn.Terminal && f == render.FormatTable}
	err := cn.showJoin(ctx, c, req, timeout, v)
	return v.last, err
}

func (cn connector) showJoin(
	ctx context.Context, c *api.Client, req api.ConnectRequest, timeout time.Duration, v *connectView,
) error {
	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	event := v.event
	waiting := v.waiting
	if v.f == render.FormatTable && !cn.Detailed() {
		phases := &phaseView{connectView: v}
		defer phases.clearProgress()
		event = phases.event
		waiting = phases.waiting
	}
	show := event
	event = func(e api.ConnectEvent) error {
		v.connected = v.connected || (e.Stage == api.StageDone && e.Error == "")
		return show(e)
	}
	err := cli.Follow(bounded, func(ctx context.Context) iter.Seq2[api.ConnectEvent, error] { return c.Connect(ctx, req) }, event, waiting)
	switch {
	case errors.Is(err, api.ErrNoAgent):
		return err
	case err != nil && ctx.Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted; " + v.abortText())}
	case err != nil && bounded.Err() != nil:
		return fmt.Errorf("not connected within %s, while %s; %s", render.Duration(timeout), v.currentStep(), v.abortText())
	case err != nil:
		return v.redact(err)
	case v.last.NoPath:
		return noPathError{v.redact(errors.New(v.last.Error))}
	case v.last.Error != "":
		return v.redact(errors.New(v.last.Error))
	case v.last.Stage != api.StageDone:
		return errors.New("the agent did not report a result: check clustermesh peers")
	}
	return nil
}

// connectView shows the events of a connect.
type connectView struct {
	p     *render.Printer
	out   io.Writer
	f     render.Format
	live  bool   // the output is a terminal
	token string // redacted if a message quotes it
	last  api.ConnectEvent
	// merging is true once a merge of two meshes has begun.
	merging bool
	// connected is true once the token's cluster is, even if its peers then fail.
	connected bool
}

// abortText describes the state that an aborted connect leaves behind.
func (v *connectView) abortText() string {
	if v.merging {
		return "the merge continues in the background or is rolled back: see clustermesh status and clustermesh peers"
	}
	return "changes are rolled back"
}

func (v *connectView) text(s string) string {
	if v.token != "" {
		s = strings.ReplaceAll(s, v.token, "(a token)")
	}
	return render.Printable(cli.HideTokens(s))
}

// redact removes the token from err.
func (v *connectView) redact(err error) error {
	if strings.Contains(err.Error(), v.token) {
		return errors.New(v.text(err.Error()))
	}
	return err
}

func (v *connectView) event(e api.ConnectEvent) error {
	v.last = e
	v.merging = v.merging || e.Stage == api.StageMerge
	if v.f != render.FormatTable {
		return render.Encode(v.out, v.f, e, true)
	}
	if e.Check != nil {
		v.p.Printf("%s  %s  %s  %s\n", v.elapsed(e.At), v.p.CheckWord(e.Check), render.Pad(render.Direction(e.Check), 13), render.CheckText(e.Check))
		if e.Check.Cause != "" {
			v.p.Printf("%s likely cause: %s\n", render.Pad("", 2+6+2+render.CheckWidth), v.text(e.Check.Cause))
		}
	}
	switch {
	case e.Stage == api.StageDone && e.Error == "":
		text := cmp.Or(e.Text, fmt.Sprintf("connected with %s in %.1fs", e.Peer, e.At/1000))
		v.p.Printf("%s\n", v.p.Paint(render.Green, v.text(text)))
	case e.Text != "":
		v.p.Printf("%s  %s  %s\n", v.elapsed(e.At), render.Pad(e.Stage, render.CheckWidth), v.text(e.Text))
	}
	return nil
}

// elapsed formats the time since the connect began, in seconds.
func (v *connectView) elapsed(ms float64) string { return fmt.Sprintf("%7.2fs", ms/1000) }

func (v *connectView) waiting(since time.Duration) {
	if v.live {
		v.p.Printf("%s\n", v.waitingText(since))
	}
}

func (v *connectView) waitingText(since time.Duration) string {
	return v.p.Paint(render.Faint, fmt.Sprintf("%s  %s  %s", v.elapsed(float64(since.Milliseconds())), render.Pad("waiting", render.CheckWidth), v.currentStep()))
}

// currentStep describes the step in progress.
func (v *connectView) currentStep() string {
	switch v.last.Stage {
	case "":
		return "contacting the other cluster"
	case "preflight":
		return "checking both directions"
	case "verify":
		return "waiting for packets to pass in both directions"
	case api.StageMerge:
		return "merging the meshes"
	case "undo":
		return "rolling back"
	}
	return "exchanging certificates"
}
