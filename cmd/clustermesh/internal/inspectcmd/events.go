package inspectcmd

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
)

const (
	// eventsInterval is how often --watch asks. Each query reaches every node.
	eventsInterval = 3 * time.Second
	// watchWindow is how far it then looks back. A flapping subject's last event comes
	// minutes after its date.
	watchWindow = 10 * time.Minute
	// alikeWithin is how far apart the Services' events of one cause may be, and minAlike
	// how many of them share a row.
	alikeWithin = 5 * time.Second
	minAlike    = 4
)

// eventsOptions holds the flags of the events command.
type eventsOptions struct {
	format           render.Format
	namespace, scope string
	since            time.Duration
	watch            bool
}

func NewEventsCommand(e *cli.Env) *cobra.Command {
	o := eventsOptions{format: render.FormatTable}
	cmd := &cobra.Command{
		Use:   "events [SERVICE]",
		Short: "List recent outages, failovers, drains and upgrades",
		Long: `List what has changed in the mesh, oldest first: peers and nodes that were lost and
returned, outages of etcd, Services that moved between clusters and why, gateways'
certificates that expire, drains and upgrades.

CLUSTER is the cluster that saw the change: for a Service, that of its clients. With a
Service's name or -n, other Services are left out. The events of peers and nodes stay,
because they explain it. On a terminal, Services to which the same happened share a row.

The history is best-effort. Each node keeps up to 2,000 events, and a change appears once
it has lasted for 4 s. Clusters and nodes that do not respond are named on stderr.

Exit codes:
  0  listed, even if some clusters did not respond
  1  the request failed
  2  usage error, or no agent found`,
		Example: `  clustermesh events
  clustermesh events shop/cart --since 1h --context east
  clustermesh events --watch
  clustermesh events -o json | jq '.events[] | select(.kind == "failover")'`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: e.CompleteServices(""),
		RunE:              func(cmd *cobra.Command, args []string) error { return o.run(cmd, e, args) },
	}

	e.OutputFlag(cmd, &o.format)
	cmd.Flags().StringVarP(&o.namespace, "namespace", "n", "", "list only the Services of this `NAMESPACE`")
	cmd.Flags().DurationVar(&o.since, "since", 0, "list only the events of this last period, such as 15m")
	cmd.Flags().StringVar(&o.scope, "scope", string(flow.Mesh), "`SCOPE` to read: node, cluster or mesh")
	cmd.Flags().BoolVarP(&o.watch, "watch", "w", false, "keep printing new events until interrupted")
	_ = cmd.RegisterFlagCompletionFunc("scope", cobra.FixedCompletions(
		[]string{string(flow.Node), string(flow.Cluster), string(flow.Mesh)}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func (o eventsOptions) run(cmd *cobra.Command, e *cli.Env, args []string) error {
	query := api.HistoryQuery{Scope: flow.Scope(o.scope), Since: o.since}
	if err := query.Scope.Check(); err != nil {
		return cli.UsageError("--scope: %v", err)
	}
	if o.since < 0 {
		return cli.UsageError("--since %s: use a positive duration, such as 15m", o.since)
	}
	selects, err := serviceSelector(args, o.namespace)
	if err != nil {
		return err
	}

	c, err := e.Client(cmd)
	if err != nil {
		return err
	}
	defer c.Close()
	fetch := func(q api.HistoryQuery) (*api.History, error) {
		history, err := c.History(cmd.Context(), q)
		if err == nil {
			history.Events = slices.DeleteFunc(history.Events, func(e api.Event) bool { return !selects(e) })
		}
		return history, err
	}

	view := eventsView{Env: e, format: o.format, wide: e.Wide(), watching: o.watch}
	history, err := fetch(query)
	if err != nil {
		return err
	}
	if err := view.print(history); err != nil || !o.watch {
		return err
	}
	return view.follow(cmd.Context(), query, fetch)
}

// serviceSelector returns a filter for the argument and -n. As in other lists, a name without
// a namespace matches in all of them.
func serviceSelector(args []string, namespace string) (func(api.Event) bool, error) {
	if len(args) == 0 {
		return func(e api.Event) bool {
			return e.Service == "" || namespace == "" || strings.HasPrefix(e.Service, namespace+"/")
		}, nil
	}

	ref, err := cli.ParseService(args[0], namespace)
	return func(e api.Event) bool { return e.Service == "" || ref.Matches(lb.ParseName(e.Subject())) }, err
}

// eventsView prints a history, and with watching, what each later one adds.
type eventsView struct {
	*cli.Env
	format         render.Format
	wide, watching bool

	// printed has the events so far, and missing the sources that have been named.
	printed []api.Event
	missing []flow.NodeState
}

func (v *eventsView) print(history *api.History) error {
	v.warn(history.Missing)
	events := v.unseen(history.Events)

	switch {
	case v.format != render.FormatTable && !v.watching:
		return render.Encode(v.Out, v.format, history, false)
	case v.format != render.FormatTable:
		for _, e := range events {
			if err := render.Encode(v.Out, v.format, e, true); err != nil {
				return err
			}
		}
	case v.watching:
		v.printLines(events)
	case len(events) == 0:
		v.Printer().Printf("no events\n")
	default:
		v.printTable(events)
	}
	return nil
}

func (v *eventsView) printTable(events []api.Event) {
	p := v.Printer()
	t := render.NewTable("AGE", "CLUSTER", "EVENT")
	if v.wide {
		t = render.NewTable("TIME", "AGE", "CLUSTER", "KIND", "EVENT")
	}
	t.Optional()

	troubles := map[string]bool{}
	t.Alarm = func(cell string) bool { return troubles[cell] }
	for _, row := range eventRows(events, v.Summarize()) {
		e := row[0]
		text := row.String()
		troubles[text] = e.Trouble()
		if v.wide {
			t.Add(e.At.UTC().Format(time.RFC3339), p.Age(e.At), e.Cluster, e.Kind, text)
		} else {
			t.Add(p.Age(e.At), e.Cluster, text)
		}
	}
	p.Table(t)
}

// eventRow is an event, followed by those that say the same about other Services.
type eventRow []api.Event

func (r eventRow) String() string {
	if len(r) == 1 {
		return r[0].Describe()
	}

	var others []string
	for _, e := range r[1:] {
		others = append(others, e.Subject())
	}
	return r[0].Describe() + ". The same for " + strings.Join(others, ", ")
}

// eventRows gives each event a row, oldest first. With fold, the many Services that move
// together share one, so that they do not push their cause off the screen.
func eventRows(events []api.Event, fold bool) (rows []eventRow) {
	taken := make([]bool, len(events))
	for i, e := range events {
		if taken[i] {
			continue
		}

		row := eventRow{e}
		if fold {
			for _, j := range findAlike(events, i, taken) {
				row = append(row, events[j])
				taken[j] = true
			}
		}
		rows = append(rows, row)
	}
	return rows
}

// findAlike returns the indexes of the later events that can join the row of events[first].
func findAlike(events []api.Event, first int, taken []bool) (alike []int) {
	change := func(e api.Event) string {
		e.Lasted = 0 // It differs by a second between Services.
		return e.Cluster + strings.TrimPrefix(e.Describe(), e.Subject())
	}

	lead := events[first]
	for i := first + 1; i < len(events) && events[i].At.Sub(lead.At) <= alikeWithin; i++ {
		e := events[i]
		sameLength := (time.Duration(e.Lasted-lead.Lasted) * time.Second).Abs() <= alikeWithin
		if !taken[i] && e.Service != "" && sameLength && change(e) == change(lead) {
			alike = append(alike, i)
		}
	}

	if lead.Service == "" || 1+len(alike) < minAlike {
		return nil
	}
	return alike
}

// printLines gives the time, because an age would be wrong a moment later.
func (v *eventsView) printLines(events []api.Event) {
	p := v.Printer()
	for _, e := range events {
		p.Printf("%s  %s  %s\n", e.At.UTC().Format(time.RFC3339), render.Printable(e.Cluster),
			p.Paint(eventColor(e), render.Printable(e.Describe())))
	}
}

func eventColor(e api.Event) string {
	switch {
	case e.Warns():
		return render.Yellow
	case e.Trouble():
		return render.Red
	}
	return ""
}

// warn names the sources that are newly missing.
func (v *eventsView) warn(missing []flow.NodeState) {
	const most = 3
	named := 0
	for _, source := range missing {
		if slices.ContainsFunc(v.missing, func(s flow.NodeState) bool { return s.Node == source.Node }) {
			continue
		}
		named++
		if named <= most {
			v.Warnf("no events from %s: %s",
				render.Printable(strings.TrimSuffix(source.Node, "/")), render.Printable(source.Error))
		}
	}
	if named > most {
		v.Warnf("no events from %d more nodes or clusters", named-most)
	}
	v.missing = missing
}

// unseen returns the events that have not been printed. An event's time shifts a little when
// another node's report of it arrives, so each printed one cancels one that is near it.
func (v *eventsView) unseen(events []api.Event) (fresh []api.Event) {
	const sameWithin = 30 * time.Second
	unmatched := slices.Clone(v.printed)
	for _, e := range events {
		i := slices.IndexFunc(unmatched, func(old api.Event) bool {
			return old.Kind == e.Kind && old.Cluster == e.Cluster && old.Subject() == e.Subject() &&
				old.At.Sub(e.At).Abs() < sameWithin
		})
		if i < 0 {
			fresh = append(fresh, e)
		} else {
			unmatched = slices.Delete(unmatched, i, i+1)
		}
	}

	cutoff := v.Now().Add(-2 * watchWindow)
	v.printed = slices.DeleteFunc(append(v.printed, fresh...), func(e api.Event) bool { return e.At.Before(cutoff) })
	return fresh
}

// follow polls until ctx is canceled, which is the normal way to end a watch. An agent that
// restarts does not end it, because upgrades are what one watches.
func (v *eventsView) follow(ctx context.Context, q api.HistoryQuery, fetch func(api.HistoryQuery) (*api.History, error)) error {
	began := v.Now()
	asked := q.Since
	failing := false
	for wait.Sleep(ctx, eventsInterval) {
		q.Since = watchWindow
		if asked > 0 {
			q.Since = min(watchWindow, asked+v.Now().Sub(began))
		}

		history, err := fetch(q)
		if err != nil {
			if !failing && ctx.Err() == nil {
				v.Warnf("%s; trying again", render.Printable(err.Error()))
			}
			failing = true
			continue
		}

		failing = false
		if err := v.print(history); err != nil {
			return err
		}
	}
	return nil
}
