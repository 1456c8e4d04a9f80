package servicecmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/manifests"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/phrase"
	"causeway/k8s/manifest"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewGatewayCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("gateway", "Inspect and manage Gateways and Ingresses",
		"  clustermesh gateway list\n  clustermesh gateway explain https://shop.example.com/cart",
		newGatewayListCommand(e), newGatewayExplainCommand(e), newGatewayCheckCommand(e),
		newGatewayApplyCommand(e), newGatewayDeleteCommand(e))
}

func newGatewayListCommand(e *cli.Env) *cobra.Command {
	return cli.Query[api.GatewayList]{
		Use:   "list",
		Short: "List gateways with their listeners and routes",
		Long: `List the Gateways and Ingress load balancers that a node serves, the routes that are
attached to Services, and the filters of listeners and Services. An address is followed by
the node that announces it, if any.

Also list the routes that have closed rules, the certificates and CAs that are not valid or
about to expire and, in a cluster without Kubernetes, all objects that have problems. On
Kubernetes, their status conditions show those.`,
		Example: "  clustermesh gateway list --context east\n  clustermesh gateway list -o json",
		Get:     (*api.Client).Gateways,
		Print:   printGateways,
	}.Command(e)
}

// shownRoutes is the number of a listener's routes that a table names.
const shownRoutes = 3

func printGateways(p *render.Printer, list api.GatewayList) {
	t := render.NewTable("GATEWAY", "ADDRESSES", "LISTENER", "PORT", "HOSTNAME", "ROUTES")
	t.Optional("LISTENER", "ROUTES", "HOSTNAME")
	for _, g := range list.Gateways {
		if len(g.Listeners) == 0 {
			t.Add(g.ObjectRef, gatewayAddresses(g), "", "", "", "")
		}
		for _, l := range g.Listeners {
			t.Add(g.ObjectRef, gatewayAddresses(g), l.Name, listenerPort(l), l.Hostname, routeNames(l.Routes))
		}
	}
	p.Table(t)
	if len(list.ServiceRoutes) > 0 {
		t := render.NewTable("SERVICE", "CLIENTS", "ROUTE")
		t.Optional()
		for _, r := range list.ServiceRoutes {
			t.Add(r.Service, r.Clients, r.Route)
		}
		p.Printf("\n")
		p.Table(t)
	}
	printScopeFilters(p, list.Filters)
	// On Kubernetes the agent has no statuses, but knows which rules are closed.
	problems := list.Problems
	for _, r := range list.Routes {
		listed := func(o api.GatewayObject) bool { return o.ObjectRef == r.ObjectRef }
		if len(r.Problems) > 0 && !slices.ContainsFunc(list.Problems, listed) {
			problems = append(problems, api.GatewayObject{ObjectRef: r.ObjectRef, Problems: r.Problems})
		}
	}
	for _, c := range list.Certificates {
		if problem := c.Problem(p.Now); problem != "" && len(c.Users) > 0 {
			problems = append(problems, api.GatewayObject{ObjectRef: c.Users[0], Problems: []string{problem}})
		}
	}
	if len(problems) > 0 {
		p.Printf("\n%s\n", p.Paint(render.Bold, "Problems:"))
	}
	for _, o := range problems {
		for _, problem := range o.Problems {
			p.Printf("  %s: %s\n", render.Printable(o.String()), render.Printable(problem))
		}
	}
	if list.Outage != "" {
		p.Printf("\n%s %s\n", p.Paint(render.Red, "Not served:"), render.Printable(list.Outage))
	}
	if list.Incomplete != "" {
		p.Printf("\n%s %s\n", p.Paint(render.Yellow, "Incomplete:"), render.Printable(list.Incomplete))
	}
}

func printScopeFilters(p *render.Printer, all []api.ScopeFilters) {
	if len(all) == 0 {
		return
	}
	t := render.NewTable("APPLIES TO", "FROM", "FILTER")
	t.Optional("FROM")
	for _, s := range all {
		scope := "Service " + s.Service
		if s.Listener != "" {
			scope = "listener " + s.Listener
		}
		for _, filter := range s.Filters {
			t.Add(scope, s.From, filter)
		}
	}
	p.Printf("\n")
	p.Table(t)
}

func gatewayAddresses(g api.Gateway) string {
	var all []string
	for _, a := range g.Addresses {
		text := a.String()
		if i := slices.IndexFunc(g.Announcements, func(x api.Announcement) bool { return x.Address == a }); i >= 0 {
			text += " (" + cmp.Or(g.Announcements[i].Node, "no node") + ")"
		}
		all = append(all, text)
	}
	if g.OnNodes {
		all = append(all, "nodes")
	}
	return strings.Join(all, ",")
}

// listenerPort has the form of kubectl's, as in "80:30080/HTTP".
func listenerPort(l api.GatewayListener) string {
	if l.NodePort != 0 {
		return fmt.Sprintf("%d:%d/%s", l.Port, l.NodePort, l.Protocol)
	}
	return fmt.Sprintf("%d/%s", l.Port, l.Protocol)
}

func routeNames(routes []api.ObjectRef) string {
	var names []string
	for _, r := range routes {
		names = append(names, r.Namespace+"/"+r.Name)
	}
	return strings.Join(phrase.Shorten(names, shownRoutes, "+%d more"), ",")
}

func newGatewayApplyCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Apply Gateways, routes and Ingresses in a cluster without Kubernetes",
		Long: `Apply Gateways, routes and Ingresses in a cluster without Kubernetes. If an object has
an unknown field, nothing is applied. Other problems, such as a missing backend, are
printed as warnings, and "gateway list" shows them until they are fixed.

Supported kinds: Gateway, ListenerSet, HTTPRoute, GRPCRoute, TLSRoute, TCPRoute, UDPRoute,
BackendTLSPolicy, ReferenceGrant, GatewayClass, Ingress, IngressClass, Secret, ConfigMap,
RoutePolicy, CiliumEnvoyConfig, CiliumClusterwideEnvoyConfig, and Namespace (for its labels).
Others are skipped. The classes named causeway are built in.`,
		Example: "  clustermesh gateway apply -f shop.yaml --node east/node1",
	}
	manifests.NewApply(e, cmd, manifest.Gateways)
	return cmd
}

func newGatewayDeleteCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "delete (-f FILE | KIND/[NAMESPACE/]NAME)",
		Short:             "Delete Gateways, routes and Ingresses in a cluster without Kubernetes",
		Example:           "  clustermesh gateway delete -f shop.yaml\n  clustermesh gateway delete httproute/shop/cart",
		ValidArgsFunction: cobra.NoFileCompletions,
	}

	var change *manifests.Change
	change = manifests.NewDelete(e, cmd, manifest.Gateways, func(ctx context.Context, c *api.Client, name string) ([]manifests.Result, error) {
		return manifests.OfGateways(c.DeleteGatewayObject(ctx, name, change.Namespace))
	})
	return cmd
}
