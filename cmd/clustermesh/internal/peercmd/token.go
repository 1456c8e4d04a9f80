package peercmd

import (
	"fmt"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/scope"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewTokenCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("token", "Manage peering tokens", `  clustermesh token create
  clustermesh token list
  clustermesh token delete ejkcwktfykopk`,
		newTokenCreateCommand(e), newTokenListCommand(e), newTokenDeleteCommand(e))
}

func newTokenCreateCommand(e *cli.Env) *cobra.Command {
	var ttl time.Duration
	var introduce api.Introductions
	var widen bool
	var via string
	var limits scope.Scope
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a single-use peering token",
		Long: `Create a single-use token with which another cluster can connect to this one, or a Linux
host can join. Only the token is written to stdout.

The token contains this cluster's addresses, its identity and a secret. Treat it like a
password until it is used or expires.

With --introduce here and on "connect" or "join", each cluster also connects to the
other's present and future peers.

With --via, the other cluster connects through that hub. Do not let the hub see the token.

--export and --import limit the connection to some of this cluster's namespaces, and rule
out introductions. An omitted --import equals --export. They are stored here and not in
the token, so its holder cannot change them.
A former peer gets no more than its earlier scope, unless you pass --allow-wider-access.

Exit codes:
  0  token created
  1  failed
  2  usage error, or no agent found`,
		Example: `  clustermesh token create
  clustermesh token create --ttl 1h --introduce
  clustermesh token create --export shop,catalog --import none
  clustermesh token create --node east/node1 | clustermesh connect --node west/node1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if ttl < time.Second {
				return cli.UsageError("--ttl %s is too short: use a duration such as 15m", ttl)
			}
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			defaultImport(cmd, &limits, "import")
			if bool(introduce) && (limits.Limited() || via != "") {
				e.Warnf("--introduce has no effect, because a scope or a hub rules out introductions")
				introduce = false
			}

			req := api.TokenRequest{TTL: int64(ttl / time.Second), Introduce: introduce, Via: via, Scope: limits}
			req.Widen = widen
			t, err := c.CreateToken(cmd.Context(), req)
			if err != nil {
				return err
			}
			printNotes(e.Err, t)
			return showToken(e, f, t, introduce)
		},
	}
	e.OutputFlag(cmd, &f)
	cmd.Flags().DurationVar(&ttl, "ttl", 15*time.Minute, "token lifetime, 10s to 24h")
	cmd.Flags().StringVar(&via, "via", "", "make the token valid only through the `HUB`, a transit peer of both")
	introduceFlag(cmd, &introduce, "connect to each other's peers too, if the joining cluster agrees")
	cmd.Flags().BoolVar(&widen, widenFlag, false, "replace a narrower scope that the joining cluster had before")
	scopeFlags(cmd, &limits)
	return cmd
}

// showToken prints only the token to stdout, for use in scripts. Usage hints go
// to stderr.
func showToken(e *cli.Env, f render.Format, t *api.Token, introduce api.Introductions) error {
	if f != render.FormatTable {
		return render.Encode(e.Out, f, t, false)
	}
	if e.TerminalErr {
		left := render.Duration(t.Expires.Sub(e.Now()).Round(time.Second))
		flags := ""
		if t.Via != "" {
			flags = " --via " + render.Printable(t.Via)
		}
		if introduce {
			flags += " --introduce"
		}
		fmt.Fprintf(e.Err, "To connect to %s, run this in the other cluster, with the line below as TOKEN:\n  clustermesh connect TOKEN%s\nThe token can be used once, and expires at %s (in %s).\n",
			render.Printable(t.Cluster), flags, t.Expires.Local().Format(time.TimeOnly), left)
	}
	_, err := fmt.Fprintln(e.Out, render.Printable(t.Text))
	return err
}

func newTokenListCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.TokenInfo]{
		Use:   "list",
		Short: "List tokens and their state",
		Long: `List tokens, without their secrets, and the clusters that used them. Used and expired
tokens are shown for an hour. A token "for" a cluster was created when a peer introduced
that cluster.`,
		Example: "  clustermesh token list\n  clustermesh token list -o json",
		Get:     (*api.Client).Tokens,
		Print: func(p *render.Printer, tokens []api.TokenInfo) {
			t := render.NewTable("ID", "STATE", "CREATED", "EXPIRES", "BY", "USED BY")
			t.Optional("CREATED", "BY")
			for _, x := range tokens {
				used := x.UsedBy
				if used != "" {
					used += " " + p.Until(x.UsedAt)
				}
				t.Add(x.ID, tokenState(x), p.Until(x.Created), p.Until(x.Expires), x.Node, used)
			}
			t.Status = 1
			p.Table(t)
		},
	}.Command(e)
}

// tokenState formats a token's state and restrictions.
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

func newTokenDeleteCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "delete ID",
		Short: "Revoke a token",
		Long: `Revoke a token by ID. A cluster that has already used it stays connected; see
"clustermesh disconnect".`,
		Example:           "  clustermesh token delete ejkcwktfykopk",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: e.CompleteTokens(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cli.TokenPattern.MatchString(args[0]) {
				return cli.UsageError("expected a token ID, not the token itself: see clustermesh token list")
			}
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if err := c.DeleteToken(cmd.Context(), args[0]); err != nil {
				return err
			}
			fmt.Fprintf(e.Out, "token %s deleted: it can no longer be used to connect\n", render.Printable(args[0]))
			return nil
		},
	}
}
