package servicecmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func newGatewayExplainCommand(e *cli.Env) *cobra.Command {
	var q api.GatewayQuestion
	cmd := cli.Query[[]api.GatewayAnswer]{
		Use:   "explain URL",
		Short: "Explain how a gateway would serve a request",
		Long: `Show the listener, route, rule, filters and backends that would serve a request, and why.
No traffic is sent and no name is resolved. The scheme is http, https, tls or tcp.

If the URL's host is a gateway's address, only that gateway is considered, and a Host header
gives the name. Otherwise every gateway with a matching rule is shown, or all on that port
if none has one.

Rules see the forwarded headers that the backend would get, so -H sets X-Forwarded-For only
if the connection comes from a trusted proxy. Name the client or that proxy with --source.

Credentials and limits are not evaluated. The result names those that the request must pass.

Exit codes:
  0  the request would be forwarded or redirected, if it passes those checks
  1  it would fail`,
		Example: `  clustermesh gateway explain https://shop.example.com/cart --context east
  clustermesh gateway explain http://192.0.2.10/api -X POST -H 'Host: shop.example.com'
  clustermesh gateway explain tcp://db.example.com:5432 --gateway infra/internal`,
		Get:   func(c *api.Client, ctx context.Context) ([]api.GatewayAnswer, error) { return c.ExplainGateway(ctx, q) },
		Print: printGatewayExplanations,
		Verdict: func(all []api.GatewayAnswer) error {
			if !slices.ContainsFunc(all, func(a api.GatewayAnswer) bool { return a.Served }) {
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return nil
		},
	}.Command(e)
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if len(args) != 1 {
			return cli.UsageError("give one URL, as in: clustermesh gateway explain https://shop.example.com/cart")
		}
		q.URL = args[0]
		return nil
	}
	f := cmd.Flags()
	f.StringVarP(&q.Method, "method", "X", "", "request `METHOD` (default GET)")
	f.StringArrayVarP(&q.Headers, "header", "H", nil, "request `HEADER`, such as 'Version: 2' (repeatable)")
	f.StringVar(&q.Source, "source", "", "`IP` address that the connection comes from")
	f.StringVar(&q.Gateway, "gateway", "", "consider only this `GATEWAY`, as [KIND/][NAMESPACE/]NAME")
	return cmd
}

func printGatewayExplanations(p *render.Printer, all []api.GatewayAnswer) {
	line := func(label, format string, args ...any) {
		p.Printf("  %-12s %s\n", label, render.Printable(fmt.Sprintf(format, args...)))
	}
	for i, a := range all {
		if a.Rule == nil && all[0].Rule != nil {
			break
		}
		if i > 0 {
			p.Printf("\n")
		}
		p.Printf("%s: %s\n", p.Paint(render.Bold, render.Printable(a.Gateway.String())), render.Printable(a.Outcome))
		if l := a.Listener; l != nil {
			line("listener", "%s, %s, %s", l.Name, listenerPort(*l), cmp.Or(l.Hostname, "any host"))
		}
		for _, c := range a.Certificates {
			line("certificate", "%s", c)
		}
		if a.Rule != nil {
			line("route", "%s", a.Rule.Route)
			line("rule", "%s: %s", a.Rule.Name, a.Rule.Match)
		}
		line("why", "%s", a.Why)
		for _, r := range a.Outranked {
			line("outranks", "%s rule %s: %s", r.Route, r.Name, r.Match)
		}
		for _, f := range a.Filters {
			line("filter", "%s", f)
		}
		for _, b := range a.Backends {
			share := fmt.Sprintf("weight %d", b.Weight)
			if b.Canary != "" {
				share = "canary " + b.Canary
			}
			line("backend", "%s", strings.Join(append([]string{b.Service, share}, b.Filters...), ", "))
			for _, text := range endpointLines(b) {
				line("", "  %s", text)
			}
		}
	}
}

// shownEndpoints is the number of a cluster's endpoints that are printed.
const shownEndpoints = 4

func endpointLines(b api.GatewayBackend) (lines []string) {
	if b.Invalid != "" {
		return []string{"invalid: " + b.Invalid}
	}
	if b.External != "" {
		return []string{"its addresses come from DNS"}
	}
	if len(b.Clusters) == 0 {
		return []string{"no endpoints"}
	}
	for _, c := range b.Clusters {
		text := fmt.Sprintf("%s %s: %d ready", c.Cluster, c.Family, len(c.Ready))
		if len(c.Quarantined) > 0 {
			text += fmt.Sprintf(", %d quarantined", len(c.Quarantined))
		}
		if len(c.Ready) <= shownEndpoints {
			for _, address := range c.Ready {
				text += " " + address.String()
			}
		}
		lines = append(lines, text)
	}
	return lines
}
