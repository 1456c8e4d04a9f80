package flowcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"

	"github.com/spf13/cobra"
)

// defaultLast applies without --follow, --since and --all, as in the hubble CLI.
const defaultLast = 20

type observeOptions struct {
	follow, all, raw bool
	last             uint64
	since, until     string
	scope, output    string
	states           []string
	filters          flowFilters
}

func NewObserveCommand(e *cli.Env) *cobra.Command {
	var o observeOptions
	cmd := &cobra.Command{
		Use:   "observe",
		Short: "Show connections, drops, requests and DNS queries across the mesh",
		Long: `Show recent connections, drops, requests and DNS queries of all nodes in this cluster,
and the peers' records of their traffic with it. Both ends of a connection are joined
into one line, which says where it was dropped or lost. --raw shows each node's records.

Different filters must all match. A repeated filter matches any of its values. --not
excludes what the next filter matches. --from-X applies to the end that opened the
connection, --to-X to the other end, and --X to either.

Nodes that do not respond and lost records are reported on stderr, or as items of the
JSON output. With --context, this command needs the RBAC permission "create pods/exec"
in Causeway's namespace. Without it, the shared UI can serve the flows of your namespaces
(see docs/use/flows.md#shared-ui).`,
		Example: `  clustermesh observe --context east --follow
  clustermesh observe --context east --to-service shop/cart --failure any
  clustermesh observe --context east --state never-arrived --since 5m
  clustermesh observe --context east -n shop --http-status 5+ --not --http-path '^/healthz$'
  clustermesh observe --node east/node1 --cluster west --raw --all -o json`,
		Args: cobra.NoArgs,
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if names, err := e.Contexts(cmd); err == nil && len(names) > 1 {
				return cli.UsageError("observe reads the mesh through one cluster: specify a single --context")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			q, err := o.query(cmd, e.Now())
			if err != nil {
				return cli.UsageError("%v", err)
			}
			c, err := e.StreamingClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			warnOfUnknownClusters(cmd.Context(), e, c, o.filters.clusters())
			return observeFlows(cmd.Context(), e, c.Observer(), q, &o)
		},
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.BoolVarP(&o.follow, "follow", "f", false, "keep printing new flows until interrupted")
	flags.Uint64Var(&o.last, "last", 0, "show the last `N` matches (default 20, unless --follow, --since or --all is set)")
	flags.BoolVar(&o.all, "all", false, "show all buffered matches")
	flags.StringVar(&o.since, "since", "", "start at `TIME`: an age such as 5m, or RFC 3339")
	flags.StringVar(&o.until, "until", "", "end at `TIME`: an age such as 30s, or RFC 3339")
	flags.StringVar(&o.scope, "scope", string(flow.Mesh), "`SCOPE` to read: node, cluster or mesh")
	flags.BoolVar(&o.raw, "raw", false, "show each node's records instead of joined connections")
	flags.StringVarP(&o.output, "output", "o", "text", "output `FORMAT`: text, or json with one object per line")
	flags.Var(flagFunc{"string", o.addStates}, "state", "connection `STATE`: "+choices(connectionStates))
	o.filters.register(cmd)
	addFilterCompletions(e, cmd)
	cmd.MarkFlagsMutuallyExclusive("last", "all")
	cmd.MarkFlagsMutuallyExclusive("raw", "state")
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return o.filters.explain(err) })
	return cmd
}

func (o *observeOptions) addStates(list string) error {
	if o.filters.negated {
		return errors.New("--not does not apply to --state; list the states to show")
	}
	o.states = append(o.states, strings.Split(list, ",")...)
	return nil
}

var connectionStates = []flow.State{
	flow.StateAnswered, flow.StateDropped, flow.StateNeverArrived, flow.StateReplyLost, flow.StateArrived, flow.StateNodeMissing, flow.StateSent,
}

func (o *observeOptions) query(cmd *cobra.Command, now time.Time) (q flowjoin.Query, err error) {
	q.Scope = flow.Scope(o.scope)
	q.Follow = o.follow
	q.Last = o.last
	if o.output, err = oneOf("--output", o.output, []string{"text", "json"}); err != nil {
		return q, err
	}
	if q.Since, err = parseFlowTime("--since", o.since, now); err != nil {
		return q, err
	}
	if q.Until, err = parseFlowTime("--until", o.until, now); err != nil {
		return q, err
	}
	switch {
	case cmd.Flags().Changed("last") && o.last == 0 && !o.follow:
		return q, errors.New("--last 0: want at least 1, or --all")
	case o.all && o.follow && q.Since.IsZero():
		q.Since = time.Unix(0, 0)
	case o.last == 0 && !o.all && !o.follow && q.Since.IsZero():
		q.Last = defaultLast
	}
	for _, text := range o.states {
		state, err := oneOf("--state", text, connectionStates)
		if err != nil {
			return q, err
		}
		q.States = append(q.States, state)
	}
	if q.Include, q.Exclude, err = o.filters.build(); err != nil {
		return q, err
	}
	_, err = q.Compile()
	return q, err
}

func parseFlowTime(flag, text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if age, err := time.ParseDuration(text); err == nil && age >= 0 {
		return now.Add(-age), nil
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return t, fmt.Errorf("%s %q: want an age such as 5m, or a time such as 2026-01-02T15:04:05Z", flag, text)
	}
	return t, nil
}

func observeFlows(ctx context.Context, e *cli.Env, observer flow.Observer, q flowjoin.Query, o *observeOptions) (err error) {
	view := &flowView{p: e.Printer(), notices: e.Err, json: o.output == "json", missing: map[string]bool{}}
	view.history.query = q.Query
	if o.raw {
		err = observer.Observe(ctx, q.Query, func(item flow.Item) error { return view.item(flowjoin.Item{Item: item}) })
	} else {
		err = flowjoin.Observe(ctx, observer, q, view.item)
	}
	if err == nil && !q.Follow {
		err = view.reportReach()
	}
	switch {
	case view.closed, q.Follow && ctx.Err() != nil:
		return nil // the usual ways to stop
	case err != nil && ctx.Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted}
	case err == nil && view.shown == 0 && e.TerminalErr && !view.json:
		fmt.Fprintln(e.Err, "no flows match")
	}
	return err
}

// write notes when the output's reader has gone, as in "observe -f | head".
func (v *flowView) write(line string) error {
	_, err := fmt.Fprintln(v.p.W, line)
	v.closed = cli.IsBrokenPipe(err)
	return err
}
