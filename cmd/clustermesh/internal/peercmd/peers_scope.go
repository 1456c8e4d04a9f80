package peercmd

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/scope"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// namespacesFlag is the value of --export or --import.
type namespacesFlag struct {
	to  *scope.Namespaces
	set bool
}

func (f *namespacesFlag) Type() string   { return "namespaces" }
func (f *namespacesFlag) String() string { return f.to.String() }

// Set parses "all", "none" or a list. A repeated flag is rejected, because either
// reading of it might export more than was meant.
func (f *namespacesFlag) Set(text string) (err error) {
	if f.set {
		return errors.New("the flag is repeated: list the namespaces once, separated by commas")
	}
	f.set = true
	switch text {
	case "all":
		*f.to = scope.Namespaces{}
	case "none":
		*f.to = scope.None()
	case "":
		err = errors.New("list the namespaces, or use all or none")
	default:
		*f.to, err = scope.Only(strings.Split(strings.TrimSuffix(strings.ReplaceAll(text, ", ", ","), ","), ",")...)
	}
	return err
}

// scopeFlags adds --export and --import.
func scopeFlags(cmd *cobra.Command, s *scope.Scope) {
	cmd.Flags().Var(&namespacesFlag{to: &s.Export}, "export", "`NAMESPACES` that the peer may see and reach, or none")
	cmd.Flags().Var(&namespacesFlag{to: &s.Import}, "import", "`NAMESPACES` that the peer may add backends to, all or none")
	cmd.Flags().Lookup("import").DefValue = "as --export"
}

// defaultImport keeps a peer from adding backends to Services that it cannot see, unless
// the import flag is given.
func defaultImport(cmd *cobra.Command, s *scope.Scope, importFlag string) {
	if !cmd.Flags().Changed(importFlag) {
		s.Import = s.Export
	}
}

func newSetScopeCommand(e *cli.Env) *cobra.Command {
	var wanted scope.Scope
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "set-scope NAME",
		Short: "Change what is exported to a peer and imported from it",
		Long: `Change the namespaces that this cluster exports to the peer NAME, or imports from it,
without reconnecting. The peer takes no part, and may be unreachable.

Each flag replaces its list. Its value is all, none, or names separated by commas.
Without --import, the import becomes the new export if it was all or equal to the old one.
An import of none, or of another list, stays as it is.

Narrowing --export removes the hidden entries from the peer, and drops the packets of open
connections between the peer and the hidden namespaces.

For a peer with a Peering resource, edit its spec.export and spec.import instead.

Exit codes:
  0  all nodes enforce the scope
  1  rejected, no such peer, or the named nodes have not applied it within 10 s
  2  usage error, or no agent found`,
		Example: `  clustermesh peers set-scope partner --export shop,catalog --import none
  clustermesh peers set-scope partner --export all --context east`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: e.CompletePeers(),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := api.SetScopeRequest{
				Scope: wanted, KeepExport: !cmd.Flags().Changed("export"), KeepImport: !cmd.Flags().Changed("import"),
			}
			if req.KeepExport && req.KeepImport {
				return cli.UsageError("specify --export, --import or both, such as: --export shop --import none")
			}
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			now, err := c.ChangeScope(cmd.Context(), args[0], req)
			if err == nil && req.KeepImport {
				now, err = limitImportAt06(cmd.Context(), c, args[0], now)
			}
			switch {
			case err != nil:
				return err
			case f != render.FormatTable:
				err = render.Encode(e.Out, f, now, false)
			case now.Widened != "":
				_, err = fmt.Fprintf(e.Out, "scope of %s: %s\nwidened %s\n", render.Printable(args[0]), now.Scope,
					render.Printable(now.Widened))
			default:
				_, err = fmt.Fprintf(e.Out, "scope of %s: %s\n", render.Printable(args[0]), now.Scope)
			}
			if !now.Scope.Import.All() {
				warnOfNameServer(e, cmd, args[0])
			}
			return errors.Join(err, awaitNodes(cmd.Context(), c, args[0]))
		},
	}
	e.OutputFlag(cmd, &f)
	scopeFlags(cmd, &wanted)
	cmd.Flags().Lookup("export").DefValue = "unchanged"
	return cmd
}

// warnOfNameServer warns if an import scope takes a peer out of a zone's NS records.
// Only agents know the zones. On a machine without one, the delegation check reports it.
func warnOfNameServer(e *cli.Env, cmd *cobra.Command, peer string) {
	c, err := e.Client(cmd)
	if err != nil {
		return
	}
	defer c.Close()
	g, err := c.GlobalDNS(cmd.Context())
	if err != nil || len(g.NameServerPeers) > 0 {
		return
	}
	isPeer := func(s api.DNSServer) bool { return s.Cluster == peer }
	for _, zone := range g.Zones {
		if slices.ContainsFunc(slices.Concat(zone.Servers, zone.Omitted), isPeer) {
			e.Warnf("the import scope removes %s from this cluster's NS records of %s, so "+
				"resolvers may not fail over to it: if you trust it with the whole zone, list it in "+
				"--global-dns-peers (globalDNS.nameServerPeers)", render.Printable(peer), render.Printable(zone.Name))
		}
	}
}

// printVisible prints the objects that a peer can read, one per line.
func printVisible(p *render.Printer, x *api.Peer) {
	v := x.Visible
	if v == nil {
		return
	}
	identities := fmt.Sprintf("%d identities", v.Identities)
	if v.Identities == 1 {
		identities = "1 identity"
	}
	p.Printf("%s can see %s, %s, and:\n", render.Printable(x.Name), render.Plural(v.Nodes, "node"), identities)
	list := func(what string, names []string) {
		if len(names) == 0 {
			printField(p, what, "none")
		}
		for _, name := range names {
			printField(p, what, render.Printable(name))
			what = ""
		}
	}
	list("namespaces", v.Namespaces)
	list("Services", v.Services)
	list("pods", v.Pods)
	list("policies", v.Policies)
	list("DNS names", v.Names)
	if len(v.Local) > 0 {
		p.Printf("hidden from every peer by annotation: %s\n", render.Printable(strings.Join(v.Local, ", ")))
	}
}
