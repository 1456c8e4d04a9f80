package diagnosecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
	"causeway/observe/diagnose/causes"

	"github.com/spf13/cobra"
)

// troubleshooter implements the troubleshoot command.
type troubleshooter struct{ *cli.Env }

func NewTroubleshootCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	var from, namespace string
	cmd := &cobra.Command{
		Use:   "troubleshoot [PEER | SERVICE | gateway/NS/NAME | pod/NS/NAME]",
		Short: "Diagnose connectivity to a peer, Service, Gateway or pod",
		Long: `Test the connection to one or all peers in both directions: DNS, TCP, TLS, clock skew,
etcd, gossip, tunnel, path MTU, the pod network and each of the peer's nodes. Reports
the first failure with its likely cause and fix, or else the peer's nodes that other
nodes of this cluster cannot reach. The checks are live and change no settings. Peers
that have left are skipped.

For a Service, check where it is defined and global, whether its ports match, how many
backends each cluster has, and its routes. Then connect to one backend per cluster and to
those that clients have failed to reach, and send full-size packets to their nodes. With
--from, also connect from that pod and evaluate its policies. A name covers both the
Service and its ServiceImport. NAME.clusterset, or its DNS name, selects only the latter.

For a Gateway, check its routes and certificates. For a pod, read only its flows.

All forms read the last 5 minutes' connections, requests and DNS queries, which needs the
permissions of "clustermesh observe". A cause is named only on evidence. Otherwise the
command lists what it has ruled out. Failures that have ended, denials while other traffic
succeeds, and the traffic with a peer do not change the exit code.

Exit codes:
  0    all checks passed, or there are no peers
  1    a check failed or could not run, or the subject's traffic keeps failing
  2    usage error, or no agent found
  130  interrupted`,
		Example: `  clustermesh troubleshoot
  clustermesh troubleshoot west --node east/node1
  clustermesh troubleshoot service/shop/cart --context east
  clustermesh troubleshoot service/shop/cart --from pod/web/frontend-7d4b9 --context east
  clustermesh troubleshoot gateway/shop/edge --context east
  clustermesh troubleshoot pod/web/frontend-7d4b9 --context east
  clustermesh troubleshoot -o json | jq 'select(.verdict)'`,
		Args: cobra.MaximumNArgs(1),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
			if strings.HasPrefix(typed, servicePrefix) {
				return e.CompleteServices(servicePrefix)(cmd, args, typed)
			}
			return e.CompletePeers()(cmd, args, typed)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := parseSubject(strings.Join(args, ""), namespace, from)
			if err != nil {
				return err
			}
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			return troubleshooter{e}.troubleshootSubject(cmd, c, s, from, f)
		},
	}
	e.OutputFlag(cmd, &f)
	e.VerboseFlag(cmd, "list all checks of a peer that fails")
	cli.NamespaceFlag(cmd, &namespace)
	cmd.Flags().StringVar(&from, "from", "", "also connect to the Service from this `POD`, given as pod/NAMESPACE/NAME")
	return cmd
}

func (ts troubleshooter) troubleshoot(cmd *cobra.Command, c *api.Client, peer string, f render.Format) error {
	ctx := cmd.Context()
	v := &checkView{
		p: ts.Printer(), out: ts.Out, progress: ts.Err, f: f, live: ts.Terminal && f == render.FormatTable,
		brief: ts.Summarize(), verdicts: map[string]bool{}, checks: map[string][]*api.Check{},
	}
	v.flows = func(peer string) *recentFlows {
		recent := ts.peerFlows(cmd, peer)
		v.p.Now = ts.Now() // ages count from the end of the checks, which may take long
		return recent
	}
	err := cli.Follow(ctx, func(ctx context.Context) iter.Seq2[api.TroubleshootEvent, error] {
		return c.Troubleshoot(ctx, api.TroubleshootRequest{Peer: peer})
	}, v.event, v.waiting)
	for _, unfinished := range v.open {
		v.printChecks(unfinished)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted")}
	case err != nil:
		return err
	case len(v.verdicts)+len(v.open) == 0 && f == render.FormatTable:
		v.p.Printf("no peers to check\n")
	}
	if peer == "" && f == render.FormatTable {
		ts.printOtherTraffic(cmd, v.verdicts)
	}
	return v.result()
}

// checkView shows the events of a troubleshoot.
type checkView struct {
	p    *render.Printer
	out  io.Writer
	f    render.Format
	live bool // the output is a terminal
	// brief lists only the failed checks of a peer that fails.
	brief bool
	// progress gets the notes about a slow check.
	progress io.Writer
	last     string
	// checks has each peer's checks until its verdict.
	checks map[string][]*api.Check
	// verdicts maps each checked peer to whether it is healthy.
	verdicts map[string]bool
	open     []string // peers without a verdict yet
	// flows reads the recent connections with a peer, for its verdict.
	flows func(peer string) *recentFlows
}

func (v *checkView) event(e api.TroubleshootEvent) error {
	v.note(e)
	var recent *recentFlows
	var found causes.Report
	if e.Verdict != "" || e.OK {
		recent = v.flows(e.Peer)
		found = causes.Find(causes.Evidence{Now: v.p.Now, Traffic: recent.traffic()})
	}
	if v.f != render.FormatTable {
		return render.Encode(v.out, v.f, struct {
			api.TroubleshootEvent
			Flows  *recentFlows   `json:"flows,omitempty"`
			Causes []causes.Cause `json:"causes,omitempty"`
		}{e, recent, found.Causes}, true)
	}
	if e.Check != nil {
		v.checks[e.Peer] = append(v.checks[e.Peer], e.Check)
	}
	if e.Verdict == "" && !e.OK {
		return nil
	}

	if !e.OK && v.brief {
		v.printFailure(e)
		printRecentFlows(v.p, recent)
		return nil
	}

	// The full list is long, so a failure is also first. Scripts read the last line.
	color := render.Red
	verdict := verdictText(e)
	if e.OK {
		color = render.Green
	}
	if e.OK && found.Failing() != nil {
		color = render.Yellow
		verdict = verdict + ", but some of the traffic with it fails"
	}
	result := v.p.Paint(color, render.Printable(e.Peer+": "+verdict))

	if !e.OK {
		v.p.Printf("%s\n", result)
		if !e.Since.IsZero() {
			v.p.Printf("  began %s ago\n", v.p.Age(e.Since))
		}
	} else {
		// Otherwise the failed check is the cause, and the traffic only its symptom.
		printFailingCauses(v.p, found)
	}
	v.printChecks(e.Peer)
	printRecentFlows(v.p, recent)
	v.p.Printf("%s\n", result)
	return nil
}

// printChecks prints a peer's checks, with one block for each direction.
func (v *checkView) printChecks(peer string) {
	var headings []string
	for _, c := range v.checks[peer] {
		if !slices.Contains(headings, render.Direction(c)) {
			headings = append(headings, render.Direction(c))
		}
	}

	for _, heading := range headings {
		v.p.Printf("%s\n", v.p.Paint(render.Bold, render.Printable(heading)))
		for _, c := range v.checks[peer] {
			if render.Direction(c) != heading {
				continue
			}
			v.p.Printf("  %s  %s\n", v.p.CheckWord(c), render.CheckText(c))
			if c.Cause != "" {
				v.p.Printf("%s  likely cause: %s\n", render.Pad("", 2+render.CheckWidth), render.Printable(c.Cause))
			}
		}
	}
	delete(v.checks, peer)
}

func verdictText(e api.TroubleshootEvent) string {
	if e.Verdict == "" {
		return "ok"
	}
	return e.Verdict
}

// note records an event for result.
func (v *checkView) note(e api.TroubleshootEvent) {
	if e.Check != nil {
		v.last = fmt.Sprintf("%s (%s)", e.Check.Name, render.Direction(e.Check))
	}
	if e.Verdict != "" || e.OK {
		v.verdicts[e.Peer] = e.OK
		v.open = slices.DeleteFunc(v.open, func(p string) bool { return p == e.Peer })
	} else if !slices.Contains(v.open, e.Peer) {
		v.open = append(v.open, e.Peer)
	}
}

func (v *checkView) result() error {
	if len(v.open) > 0 {
		return fmt.Errorf("no result for %s: the agent stopped early; try again", strings.Join(v.open, ", "))
	}
	if slices.Contains(slices.Collect(maps.Values(v.verdicts)), false) {
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return nil
}

func (v *checkView) waiting(since time.Duration) {
	if !v.live {
		return
	}
	text := "for the first check"
	if v.last != "" {
		text = "for the check after " + render.Printable(v.last)
	}
	fmt.Fprintln(v.progress, v.p.Paint(render.Faint, fmt.Sprintf("waiting %s, %.1fs so far", text, since.Seconds())))
}
