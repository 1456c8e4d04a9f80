package main

import (
	"fmt"
	"regexp"
	"time"

	"causeway/agent/api"
	"causeway/internal/scope"

	"github.com/spf13/cobra"
)

// tokenText matches what looks like a token, wherever it stands.
var tokenText = regexp.MustCompile(`\bcm[0-9]+\.[A-Za-z0-9_=+/.-]{16,}`)

// hideTokens takes tokens out of a text, such as an error about an argument that was one.
func hideTokens(s string) string { return tokenText.ReplaceAllString(s, "(a token)") }

func newTokenCommand(e *env) *cobra.Command {
	return family("token", "Manage peering tokens", `  clustermesh token create
  clustermesh token list
  clustermesh token delete ejkcwktfykopk`,
		newTokenCreateCommand(e), newTokenListCommand(e), newTokenDeleteCommand(e))
}

func newTokenCreateCommand(e *env) *cobra.Command {
	var ttl time.Duration
	var isolated bool
	var via string
	var limits scope.Scope
	f := formatTable
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a single-use peering token",
		Long: `Create a single-use token with which another cluster can connect to this one. Only the
token is written to stdout.

The token contains this cluster's addresses, its identity and a secret. Treat it like a
password until it is used or expires.

With --via, the other cluster connects through that hub. Do not let the hub see the token.

--export and --import limit the connection to some of this cluster's namespaces, and make
it isolated. They are stored here and not in the token, so its holder cannot change them.

Exit codes:
  0  token created
  1  failed
  2  usage error, or no agent found`,
		Example: `  clustermesh token create
  clustermesh token create --ttl 1h --isolated
  clustermesh token create --export shop,catalog --import none
  clustermesh token create --node east/node1 | clustermesh connect --node west/node1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if ttl < time.Second {
				return usageError("--ttl %s is too short: use a duration such as 15m", ttl)
			}
			c, err := e.adminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			req := api.TokenRequest{TTL: int64(ttl / time.Second), Isolated: isolated, Via: via, Scope: limits}
			t, err := c.CreateToken(cmd.Context(), req)
			if err != nil {
				return explainOldVia(scopeUnsupported(err))
			}
			return e.showToken(f, t)
		},
	}
	e.outputFlag(cmd, &f)
	cmd.Flags().DurationVar(&ttl, "ttl", 15*time.Minute, "token lifetime, 10s to 24h")
	cmd.Flags().StringVar(&via, "via", "", "make the token valid only through the `HUB`, a transit peer of both")
	cmd.Flags().BoolVar(&isolated, "isolated", false, "do not introduce the joining cluster to this cluster's peers")
	scopeFlags(cmd, &limits)
	return cmd
}

// showToken prints a token alone, so that a shell can take it as it is, and says beside it, to a person, what to do with it.
func (e *env) showToken(f format, t *api.Token) error {
	if f != formatTable {
		return encode(e.out, f, t, false)
	}
	if e.terminalErr {
		left := duration(t.Expires.Sub(e.now()).Round(time.Second))
		flags := ""
		if t.Via != "" {
			flags = " --via " + printable(t.Via)
		}
		fmt.Fprintf(e.err, "To connect to %s, run this in the other cluster, with the line below as TOKEN:\n  clustermesh connect TOKEN%s\nThe token can be used once, and expires at %s (in %s).\n",
			printable(t.Cluster), flags, t.Expires.Local().Format(time.TimeOnly), left)
	}
	_, err := fmt.Fprintln(e.out, printable(t.Text))
	return err
}

func newTokenListCommand(e *env) *cobra.Command {
	return query[[]api.TokenInfo]{
		use:   "list",
		short: "List tokens and their state",
		long: `List tokens, without their secrets, and the clusters that used them. Used and expired
tokens are shown for an hour. A token "for" a cluster was created when a peer introduced
that cluster.`,
		example: "  clustermesh token list\n  clustermesh token list -o json",
		get:     (*api.Client).Tokens,
		print: func(p *printer, tokens []api.TokenInfo) {
			t := newTable("ID", "STATE", "CREATED", "EXPIRES", "BY", "USED BY")
			for _, x := range tokens {
				used := x.UsedBy
				if used != "" {
					used += " " + p.until(x.UsedAt)
				}
				t.add(x.ID, tokenState(x), p.until(x.Created), p.until(x.Expires), x.Node, used)
			}
			t.status = 1
			p.table(t)
		},
	}.command(e)
}

// tokenState is a token's state with what limits it.
func tokenState(t api.TokenInfo) string {
	state := t.State
	if t.Isolated {
		state += ", isolated"
	}
	if t.Via != "" {
		state += ", via " + t.Via
	}
	if t.Scope.Limited() {
		state += " (" + t.Scope.String() + ")"
	}
	if t.For != "" {
		state += ", for " + t.For
	}
	return state
}

func newTokenDeleteCommand(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "delete ID",
		Short: "Revoke a token",
		Long: `Revoke a token by ID. A cluster that has already used it stays connected; see
"clustermesh disconnect".`,
		Example:           "  clustermesh token delete ejkcwktfykopk",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: e.completeTokens(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if tokenText.MatchString(args[0]) {
				return usageError("expected a token ID, not the token itself: see clustermesh token list")
			}
			c, err := e.adminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if err := c.DeleteToken(cmd.Context(), args[0]); err != nil {
				return err
			}
			fmt.Fprintf(e.out, "token %s deleted: it can no longer be used to connect\n", printable(args[0]))
			return nil
		},
	}
}
