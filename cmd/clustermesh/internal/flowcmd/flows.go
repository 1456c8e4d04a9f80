package flowcmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"causeway/agent/api"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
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
			all := flowSum{}
			var mu sync.Mutex
			failed, err := e.OnEachNode(cmd, c, func(ctx context.Context, _ string, c *api.Client) error {
				flows, err := c.Flows(ctx)
				mu.Lock()
				defer mu.Unlock()
				for _, flow := range flows {
					if namespace == "" || inNamespace(flow.From, namespace) || inNamespace(flow.To, namespace) {
						if len(args) == 0 || called(flow.From, args[0]) || called(flow.To, args[0]) {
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
				for _, flow := range all.list() {
					t.Add(flowEnd(flow.From), flowEnd(flow.To), fmt.Sprintf("%d/%s", flow.Port, flow.Protocol), flow.Count, p.Age(flow.Last)+" ago")
				}
				p.Table(t)
			}
			return cmp.Or(err, e.SayFailed(failed))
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

// flowSum is what several nodes have seen, by who and what.
type flowSum map[flowKey]api.Flow

func (s flowSum) add(f api.Flow) {
	key := flowKey{f.From.Identity, f.To.Identity, f.Protocol, f.Port}
	if had, ok := s[key]; ok {
		f.Count += had.Count
		if had.Last.After(f.Last) {
			f.Last = had.Last
		}
	}
	s[key] = f
}

// list has the most asked for first.
func (s flowSum) list() []api.Flow {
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

func called(e api.FlowEnd, name string) bool {
	full := workload(e.Labels)
	_, short, _ := strings.Cut(full, "/")
	return full != "" && (name == full || name == short)
}

// flowEnd is an end for people: "east: shop/cart", or what is no pod.
func flowEnd(e api.FlowEnd) string {
	switch {
	case e.Identity.Reserved():
		return e.Identity.String()
	case e.Cluster == "":
		return fmt.Sprintf("identity %d (deleted)", e.Identity)
	}
	return e.Cluster + ": " + cmp.Or(workload(e.Labels), unnamed(e.Labels))
}

// unnamed is for pods without such a label: their namespace, and the labels that people gave them.
func unnamed(l identity.Labels) string {
	own := maps.Clone(l)
	maps.DeleteFunc(own, func(key, _ string) bool {
		return key == identity.NamespaceLabel || key == policy.ServiceAccountLabel || strings.HasPrefix(key, policy.PortLabels)
	})
	return l[identity.NamespaceLabel] + "/{" + own.String() + "}"
}

// workload is what people call pods with these labels, "NAMESPACE/NAME"; empty if none of them is a name.
func workload(l identity.Labels) string {
	for _, key := range []string{"app.kubernetes.io/name", "app", "k8s-app", "name"} {
		if name := l[key]; name != "" {
			return l[identity.NamespaceLabel] + "/" + name
		}
	}
	return ""
}
