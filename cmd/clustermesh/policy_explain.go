package main

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strconv"
	"strings"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

func newPolicyExplainCommand(e *env) *cobra.Command {
	var q api.PolicyQuestion
	cmd := query[[]api.PolicyAnswer]{
		use:   "explain FROM TO:PORT[/PROTOCOL]",
		short: "Say whether a connection is allowed, by which rule, and which nearly matched",
		long: `Say whether a connection is allowed: which rule of which policy decides on each side, and
which nearly matched. Nothing is sent. The ends may be in any connected clusters:

  [CLUSTER/][NAMESPACE/]POD    node/[CLUSTER/]NAME    service/[NAMESPACE/]NAME
  192.0.2.7    [2001:db8::7]    api.example.com

The protocol is TCP, or UDP, SCTP, ICMP or ICMPv6, whose type is in place of the port.
A name is not resolved: rules for that name match it, and those for all addresses.

Exit codes:
  0  it is allowed; of a service, to all of its backends
  1  it is not, or that could not be found out`,
		example: `  clustermesh policy explain web/frontend-7d4b9 west/shop/cart-0:8080 --context east
  clustermesh policy explain web/frontend-7d4b9 service/shop/cart:80 --request 'POST /orders'
  clustermesh policy explain web/frontend-7d4b9 api.example.com:443`,
		get:   func(c *api.Client, ctx context.Context) ([]api.PolicyAnswer, error) { return c.ExplainPolicy(ctx, q) },
		print: printPolicyAnswers,
		verdict: func(all []api.PolicyAnswer) error {
			if slices.ContainsFunc(all, func(a api.PolicyAnswer) bool { return !a.Allowed }) {
				return &exitError{code: exitFailed}
			}
			return nil
		},
	}.command(e)
	cmd.Args = func(_ *cobra.Command, args []string) error { return parseEnds(&q, args) }
	f := cmd.Flags()
	f.BoolVarP(&q.IPv6, "ipv6", "6", false, "between the ends' IPv6 addresses")
	f.StringVar(&q.Request, "request", "", "ask about a request of HTTP, as `'GET /path'`")
	f.StringArrayVarP(&q.Headers, "header", "H", nil, "a field of that request, as `'Host: shop'`; may be repeated")
	f.StringVar(&q.Query, "query", "", "ask about a query of DNS for a `NAME`")
	f.StringVar(&q.ServerName, "server-name", "", "ask about TLS to a server's `NAME`")
	cmd.MarkFlagsMutuallyExclusive("request", "query", "server-name")
	return cmd
}

func parseEnds(q *api.PolicyQuestion, args []string) error {
	wrong := usageError("want two ends and a port, as in: clustermesh policy explain web/frontend shop/cart:8080")
	if len(args) != 2 {
		return wrong
	}
	to, rest, err := net.SplitHostPort(args[1])
	digits, protocol, _ := strings.Cut(rest, "/")
	port, errPort := strconv.ParseUint(digits, 10, 16)
	if err != nil || errPort != nil {
		return wrong
	}
	q.From, q.To, q.Port, q.Protocol = strings.Trim(args[0], "[]"), to, uint16(port), strings.ToUpper(cmp.Or(protocol, "tcp"))
	return nil
}

func printPolicyAnswers(p *printer, all []api.PolicyAnswer) {
	word := map[bool]string{true: "allowed", false: "denied"}
	for _, a := range all {
		p.printf("%s → %s, %d/%s: %s\n", printable(a.From), printable(a.To), a.Port, a.Protocol, word[a.Allowed])
		for i, s := range []api.PolicySide{a.Egress, a.Ingress} {
			where := ""
			if s.Node != "" {
				where = " at " + s.Node
			}
			p.printf("  %-8s %s%s: %s\n", []string{"egress", "ingress"}[i], word[s.Allowed], printable(where), printable(s.Why))
			for _, miss := range s.Nearly {
				p.printf("           nearly: %s\n", printable(miss))
			}
			if s.Audit != "" {
				p.printf("           with audited policies it would be denied: %s\n", printable(s.Audit))
			}
		}
	}
}
