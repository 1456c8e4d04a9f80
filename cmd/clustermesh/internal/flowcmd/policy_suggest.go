package flowcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/diagnose/suggest"
	"causeway/observe/flow"
	"causeway/observe/flow/flowfile"
	"causeway/policy"

	"github.com/spf13/cobra"
)

type suggestOptions struct {
	suggest.Options
	files                   []string
	direction, since, until string
	duration                time.Duration
}

func newPolicySuggestCommand(e *cli.Env) *cobra.Command {
	var o suggestOptions
	cmd := &cobra.Command{
		Use:   "suggest -n NAMESPACE",
		Short: "Write the least policies that allow a namespace's observed traffic",
		Long: `Write one policy for each workload of a namespace, which allows its observed traffic and
denies the rest. Nothing is applied.

It reads the flows that the nodes have buffered, with the same permissions as "observe".
--duration also watches new ones, until that time has passed or Ctrl-C. -f reads files
instead: the output of "observe -o json" or the agents' flow export, also with gzip.

Comments at the top state the period that the flows cover, gaps in them, rules that allow
more than was observed, and traffic that is not allowed, such as denied connections.
Unless the output is a terminal, they are repeated on stderr.`,
		Example: `  clustermesh policy suggest -n shop --context east --duration 1h > shop.yaml
  clustermesh policy suggest -n shop --context east --kind NetworkPolicy --audit
  clustermesh policy suggest -n shop --cluster east -f node1.json -f node2.json.gz`,
		Args: cobra.NoArgs,
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if names, err := e.Contexts(cmd); err == nil && len(names) > 1 {
				return cli.UsageError("policies are suggested for one cluster: specify a single --context")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := o.parse(e.Now()); err != nil {
				return cli.UsageError("%v", err)
			}
			return suggestPolicies(e, cmd, &o)
		},
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.StringVarP(&o.Namespace, "namespace", "n", "", "`NAMESPACE` to write policies for")
	flags.StringVar(&o.Kind, "kind", policy.KindCilium, "`KIND` to write: CiliumNetworkPolicy or NetworkPolicy")
	flags.StringVar(&o.direction, "direction", "both", "`DIRECTION` to restrict: ingress, egress or both")
	flags.BoolVar(&o.Audit, "audit", false, "put the policies in audit mode")
	flags.DurationVar(&o.duration, "duration", 0, "also watch new flows for this long")
	flags.StringVar(&o.since, "since", "", "start at `TIME`: an age such as 5m, or RFC 3339")
	flags.StringVar(&o.until, "until", "", "end at `TIME`: an age such as 30s, or RFC 3339")
	flags.StringArrayVarP(&o.files, "filename", "f", nil, "read flows from `FILE`, or - for stdin (repeatable)")
	flags.StringVar(&o.Cluster, "cluster", "", "with -f, the `NAME` of the cluster to write policies for")
	flags.BoolVar(&o.AllowDenied, "allow-denied", false, "also allow traffic that a policy denied")
	flags.BoolVar(&o.AllowFailed, "allow-failed", false, "also allow connections that were refused or got no reply")
	flags.IntVar(&o.MaxAddresses, "max-addresses", suggest.DefaultMaxAddresses,
		"allow all external addresses on a port that has more than `N`")
	cmd.MarkFlagsMutuallyExclusive("duration", "filename")
	cmd.MarkFlagsMutuallyExclusive("duration", "until")
	return cmd
}

// parse completes Options from the flags, and validates them.
func (o *suggestOptions) parse(now time.Time) (err error) {
	for _, kind := range []string{policy.KindCilium, policy.KindNetworkPolicy} {
		if strings.EqualFold(o.Kind, kind) {
			o.Kind = kind
		}
	}
	if o.direction, err = oneOf("--direction", o.direction, []string{"ingress", "egress", "both"}); err != nil {
		return err
	}
	o.Directions = map[string][]policy.Direction{"ingress": {policy.Ingress}, "egress": {policy.Egress}}[o.direction]
	if o.Since, err = parseFlowTime("--since", o.since, now); err != nil {
		return err
	}
	if o.Until, err = parseFlowTime("--until", o.until, now); err != nil {
		return err
	}
	switch {
	case o.Namespace == "":
		return errors.New("specify the namespace with -n")
	case o.Cluster != "" && len(o.files) == 0:
		return errors.New("--cluster needs -f: to query a cluster, select it with --context")
	case o.duration < 0:
		return errors.New("--duration is negative")
	case o.MaxAddresses < 1:
		return errors.New("--max-addresses must be at least 1")
	case !o.Until.IsZero() && o.Until.Before(o.Since):
		return errors.New("--until is before --since")
	}
	return o.Check()
}

func suggestPolicies(e *cli.Env, cmd *cobra.Command, o *suggestOptions) error {
	collect := collectLiveFlows
	if len(o.files) > 0 {
		collect = collectFlowFiles
	}
	collector, err := collect(e, cmd, o)
	if err != nil {
		return err
	}
	s, err := collector.Suggest()
	if err != nil {
		return err
	}
	if _, err := e.Out.Write(s.YAML); err != nil || e.Terminal {
		return err
	}
	fmt.Fprintln(e.Err, s.Summary)
	for _, text := range s.Warnings {
		e.Warnf("%s", text)
	}
	return nil
}

func collectFlowFiles(e *cli.Env, cmd *cobra.Command, o *suggestOptions) (*suggest.Collector, error) {
	collector := suggest.New(o.Options)
	for _, name := range o.files {
		if err := readFlowFile(cmd.Context(), e, name, collector.Add); err != nil {
			return nil, err
		}
	}
	return collector, nil
}

func readFlowFile(ctx context.Context, e *cli.Env, name string, yield func(flow.Item)) error {
	if name == "-" {
		// Ctrl-C ends the writer of a pipe too, as in "observe -f | policy suggest".
		return flowfile.Read("stdin", e.Stdin(), yield)
	}
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	return flowfile.Read(name, interruptibleReader{ctx, file}, yield)
}

// interruptibleReader fails once its context has ended.
type interruptibleReader struct {
	ctx context.Context
	io.Reader
}

func (r interruptibleReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(p)
}

func collectLiveFlows(e *cli.Env, cmd *cobra.Command, o *suggestOptions) (*suggest.Collector, error) {
	c, err := e.StreamingClient(cmd)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	ctx := cmd.Context()
	nodes, err := c.Observer().Nodes(ctx, flow.Cluster)
	if err != nil {
		return nil, err
	}
	if len(nodes) == 0 {
		return nil, errors.New("the agent reports no node of its cluster")
	}
	o.Cluster, _, _ = strings.Cut(nodes[0].Node, "/")
	// A user who may read flows may lack the permission for this.
	if o.ClusterIPs, err = clusterIPsOf(ctx, c, o.Cluster); err != nil {
		e.Warnf("in chained mode, cluster IPs may appear as external: %s", render.Printable(err.Error()))
	}
	if o.duration > 0 && e.TerminalErr {
		fmt.Fprintf(e.Err, "Watching flows for %s. Press Ctrl-C to finish early.\n", o.duration)
	}
	return o.observe(ctx, c.Observer())
}

// observe reads the buffered records, and then watches new ones.
func (o *suggestOptions) observe(ctx context.Context, observer flow.Observer) (*suggest.Collector, error) {
	collector := suggest.New(o.Options)
	latest := o.Since
	add := func(item flow.Item) error {
		collector.Add(item)
		if item.Record != nil && item.Record.Time.After(latest) {
			latest = item.Record.Time
		}
		return nil
	}
	q := flow.Query{Include: o.Filters(), Since: o.Since, Until: o.Until}
	if err := observer.Observe(ctx, q, add); err != nil || o.duration == 0 {
		return collector, err
	}
	// Neither the start nor the end of the watch compares this clock with the nodes'.
	q.Follow = true
	q.Since = latest
	if latest.IsZero() {
		q.Since = time.Unix(0, 0)
	}
	ctx, cancel := context.WithTimeout(ctx, o.duration)
	defer cancel()
	if err := observer.Observe(ctx, q, add); ctx.Err() == nil {
		// The records so far may have taken hours, so this is only a warning.
		reason := fmt.Sprint("the watch ended early: ", cmp.Or(err, io.EOF))
		collector.Add(flow.Item{Nodes: []flow.NodeState{{Node: o.Cluster + "/", Error: reason}}})
	}
	return collector, nil
}

// clusterIPsOf returns a cluster's Services by their cluster IPs.
func clusterIPsOf(ctx context.Context, c *api.Client, cluster string) (map[netip.Addr]lb.Name, error) {
	services, err := c.Services(ctx)
	if err != nil {
		return nil, fmt.Errorf("listing Services: %w", err)
	}
	names := map[netip.Addr]lb.Name{}
	for _, s := range services {
		for _, declared := range s.Declared {
			for _, ip := range declared.ClusterIPs {
				if declared.Cluster == cluster {
					names[ip] = s.Name
				}
			}
		}
	}
	return names, nil
}
