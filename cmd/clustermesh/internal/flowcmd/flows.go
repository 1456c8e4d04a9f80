package flowcmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/policy"

	"github.com/spf13/cobra"
)

func NewFlowsCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	var namespace string
	cmd := &cobra.Command{
		Use:   "flows [NAME]",
		Short: "Show traffic to and from this cluster's pods, by port",
		Long: `Show traffic to this cluster's pods, and from them to other clusters, nodes and the world.
Each row aggregates pods with the same labels and counts connections (packets for UDP) since
the pair was first seen. All nodes are queried unless --node selects one. Traffic within the
cluster is counted once, on the destination's node (in chained mode, on the source's).

NAME, such as "shop" or "default/shop", shows only traffic to or from those pods.`,
		Example: `  clustermesh flows --context east
  clustermesh flows shop -n default --context east
  clustermesh flows --node east/node1 -o json`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			all := flowTotals{}
			var mu sync.Mutex
			failed, err := e.OnEachNode(cmd, c, func(ctx context.Context, _ string, c *api.Client) error {
				flows, err := c.Flows(ctx)
				mu.Lock()
				defer mu.Unlock()
				for _, flow := range flows {
					if namespace == "" || inNamespace(flow.From, namespace) || inNamespace(flow.To, namespace) {
						if len(args) == 0 || isWorkload(flow.From, args[0]) || isWorkload(flow.To, args[0]) {
							all.add(flow)
						}
					}
				}
				return err
			})
			if err != nil {
				return err
			}
			if f != render.FormatTable {
				err = render.Encode(e.Out, f, all.list(), false)
			} else {
				p := e.Printer()
				t := render.NewTable("FROM", "TO", "PORT", "COUNT", "LAST")
				t.Optional("LAST")
				for _, flow := range all.list() {
					t.Add(flowEnd(flow.From), flowEnd(flow.To), fmt.Sprintf("%d/%s", flow.Port, flow.Protocol), flow.Count, p.Age(flow.Last)+" ago")
				}
				p.Table(t)
			}
			return cmp.Or(err, e.ReportFailures(failed))
		},
	}
	e.OutputFlag(cmd, &f)
	cmd.Flags().StringVarP(&namespace, "namespace", "n", "", "show only traffic to or from this `NAMESPACE`")
	return cmd
}

type flowKey struct {
	from, to identity.Number
	protocol string
	port     uint16
}

// flowTotals aggregates the flows of several nodes by source, destination and port.
type flowTotals map[flowKey]api.Flow

func (s flowTotals) add(f api.Flow) {
	key := flowKey{f.From.Identity, f.To.Identity, f.Protocol, f.Port}
	if had, ok := s[key]; ok {
		f.Count += had.Count
		if had.Last.After(f.Last) {
			f.Last = had.Last
		}
	}
	s[key] = f
}

// list returns the flows, busiest first.
func (s flowTotals) list() []api.Flow {
	all := make([]api.Flow, 0, len(s))
	for _, f := range s {
		all = append(all, f)
	}
	slices.SortFunc(all, func(a, b api.Flow) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.From.Identity, b.From.Identity), cmp.Compare(a.To.Identity, b.To.Identity), cmp.Compare(a.Port, b.Port))
	})
	return all
}

func inNamespace(e api.FlowEnd, namespace string) bool {
	return e.Labels[identity.NamespaceLabel] == namespace
}

func isWorkload(e api.FlowEnd, name string) bool {
	full := workloadName(e.Labels)
	_, short, _ := strings.Cut(full, "/")
	return full != "" && (name == full || name == short)
}

// flowEnd formats one end of a flow, such as "east: shop/cart" for a pod.
func flowEnd(e api.FlowEnd) string {
	switch {
	case e.Identity.Reserved():
		return e.Identity.String()
	case e.Cluster == "":
		return fmt.Sprintf("identity %d (deleted)", e.Identity)
	}
	return e.Cluster + ": " + cmp.Or(workloadName(e.Labels), labelSummary(e.Labels))
}

// labelSummary describes pods without a name label by their namespace and
// user-defined labels.
func labelSummary(l identity.Labels) string {
	own := maps.Clone(l)
	maps.DeleteFunc(own, func(key, _ string) bool {
		return key == identity.NamespaceLabel || key == policy.ServiceAccountLabel || key == policy.OmittedLabel ||
			strings.HasPrefix(key, identity.PortLabels)
	})
	return l[identity.NamespaceLabel] + "/{" + own.String() + "}"
}

// workloadName derives "NAMESPACE/NAME" from pod labels. It returns "" if there
// is no name label.
func workloadName(l identity.Labels) string {
	for _, key := range []string{"app.kubernetes.io/name", "app", "k8s-app", "name"} {
		if name := l[key]; name != "" {
			return l[identity.NamespaceLabel] + "/" + name
		}
	}
	return ""
}
