package flowcmd

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/validate"
	"causeway/observe/api"
)

func newPolicyExplainCommand(e *cli.Env) *cobra.Command {
	var q api.PolicyQuestion
	var cmd *cobra.Command
	cmd = cli.Query[[]api.PolicyAnswer]{
		Use:   "explain FROM TO:PORT[/PROTOCOL]",
		Short: "Explain why a connection is allowed or denied",
		Long: `Show which policy rule decides a connection on each side, and which rules nearly
matched. No traffic is sent. FROM and TO can be in any connected cluster:

  [CLUSTER/][NAMESPACE/]POD    node/[CLUSTER/]NAME    service/[NAMESPACE/]NAME
  192.0.2.7    [2001:db8::7]    api.example.com

PROTOCOL is TCP (default), UDP, SCTP, ICMP or ICMPv6. For ICMP, PORT is the message
type. The connection is followed through Services, node ports, load balancer IPs,
Gateways and routes to each kind of backend. An FQDN stands for the addresses that
the pod has resolved it to under a DNS rule. If there are none, it matches rules for
that name and rules for all addresses.

Exit codes:
  0  allowed (for a Service or Gateway, to all backends)
  1  denied, or could not be determined`,
		Example: `  clustermesh policy explain web/frontend-7d4b9 west/shop/cart-0:8080 --context east
  clustermesh policy explain web/frontend-7d4b9 service/shop/cart:80 --request 'POST /orders'
  clustermesh policy explain web/frontend-7d4b9 api.example.com:443`,
		Get: func(c *api.Client, ctx context.Context) ([]api.PolicyAnswer, error) {
			return explainPolicy(ctx, e, cmd, c, q)
		},
		Print: printPolicyExplanations,
		Verdict: func(all []api.PolicyAnswer) error {
			if slices.ContainsFunc(all, func(a api.PolicyAnswer) bool { return !a.Allowed }) {
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return nil
		},
	}.Command(e)
	cmd.ValidArgsFunction = e.CompleteEnds

	var namespace string
	cli.NamespaceFlag(cmd, &namespace)
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if err := parseEnds(&q, args); err != nil {
			return err
		}
		return qualifyEnds(&q, namespace)
	}
	f := cmd.Flags()
	f.BoolVarP(&q.IPv6, "ipv6", "6", false, "use IPv6 addresses")
	f.StringVar(&q.Request, "request", "", "evaluate an HTTP `REQUEST`, such as 'GET /path'")
	f.StringArrayVarP(&q.Headers, "header", "H", nil, "request `HEADER`, such as 'Host: shop' (repeatable)")
	f.StringVar(&q.Query, "query", "", "evaluate a DNS query for `NAME`")
	f.StringVar(&q.ServerName, "server-name", "", "evaluate a TLS connection with this SNI `NAME`, or with --request an HTTPS request")
	cmd.MarkFlagsMutuallyExclusive("request", "query")
	cmd.MarkFlagsMutuallyExclusive("server-name", "query")
	return cmd
}

// explainPolicy repeats the query on the client's node if that node knows more.
// If it is unreachable, the first response is printed, which names the node to
// query.
func explainPolicy(
	ctx context.Context, e *cli.Env, cmd *cobra.Command, c *api.Client, q api.PolicyQuestion,
) ([]api.PolicyAnswer, error) {
	responses, err := c.ExplainPolicy(ctx, q)
	i := slices.IndexFunc(responses, func(a api.PolicyAnswer) bool { return a.AskNode != "" })
	if err != nil || i < 0 {
		return responses, err
	}
	cluster, node, _ := strings.Cut(responses[i].AskNode, "/")
	if status, err := c.Status(ctx); err != nil || status.Cluster != cluster {
		return responses, nil
	}
	there, err := e.ClientAt(cmd, cluster, node)
	if err != nil {
		return responses, nil
	}
	defer there.Close()
	if better, err := there.ExplainPolicy(ctx, q); err == nil {
		return better, nil
	}
	return responses, nil
}

func parseEnds(q *api.PolicyQuestion, args []string) error {
	wrong := cli.UsageError("specify a source, a destination and a port, such as: clustermesh policy explain web/frontend shop/cart:8080")
	if len(args) != 2 {
		return wrong
	}
	to, rest, err := net.SplitHostPort(args[1])
	digits, protocol, _ := strings.Cut(rest, "/")
	port, errPort := strconv.ParseUint(digits, 10, 16)
	if err != nil || errPort != nil {
		return wrong
	}
	q.From = strings.Trim(args[0], "[]")
	q.To = to
	q.Port = uint16(port)
	q.Protocol = strings.ToUpper(cmp.Or(protocol, "tcp"))
	return nil
}

// qualifyEnds applies -n, and spells a Service as the agents expect it.
func qualifyEnds(q *api.PolicyQuestion, namespace string) error {
	for _, end := range []*string{&q.From, &q.To} {
		if namespace != "" && validate.Name("", *end) == nil {
			*end = namespace + "/" + *end
		}
	}

	// Without a kind, NAMESPACE/NAME is a pod.
	kind, _, qualified := strings.Cut(q.To, "/")
	if !qualified || (kind != "service" && kind != "svc") {
		return nil
	}
	ref, err := cli.ParseService(q.To, namespace)
	q.To = "service/" + ref.OrDefault().String()
	return err
}

func printPolicyExplanations(p *render.Printer, all []api.PolicyAnswer) {
	word := map[bool]string{true: "allowed", false: "denied"}
	for _, a := range all {
		p.Printf("%s → %s, %d/%s: %s\n", render.Printable(a.From), render.Printable(a.To), a.Port, a.Protocol, word[a.Allowed])
		for _, step := range a.Via {
			p.Printf("  %-8s %s\n", "via", render.Printable(step))
		}
		for _, note := range a.Notes {
			p.Printf("  %-8s %s\n", "note", render.Printable(note))
		}
		if a.AskNode != "" {
			p.Printf("  %-8s only %s knows the client's DNS responses and routes; ask there for an exact verdict\n",
				"note", render.Printable(a.AskNode))
		}
		for i, s := range []api.PolicySide{a.Egress, a.Ingress} {
			where := ""
			if s.Node != "" {
				where = " at " + s.Node
			}
			p.Printf("  %-8s %s%s: %s\n", []string{"egress", "ingress"}[i], word[s.Allowed], render.Printable(where), render.Printable(s.Why))
			if s.Mode != "" {
				p.Printf("           policy mode %s\n", render.Printable(s.Mode))
			}
			for _, miss := range s.Nearly {
				p.Printf("           near miss: %s\n", render.Printable(miss))
			}
			if s.Audit != "" {
				p.Printf("           would be denied if audited policies were enforced: %s\n", render.Printable(s.Audit))
			}
		}
	}
}
