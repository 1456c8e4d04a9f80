package peercmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

const setPodIPsHelp = `Switch the pods of the peer NAME between their real IPs and alias IPs, if either cluster is routed
by address. Real IPs need known pod CIDRs that do not overlap. The peer can then claim any address
in its CIDRs, except those of nodes, etcd and this cluster's pods.

Open connections keep their addresses, which work until you repeat the command with --finish. First
add the new CIDRs to the network policies that name the old ones.

Each cluster decides for itself: run the command in both, or pass --peer-context. A Peering's
spec.podIPs takes precedence.

Exit codes:
  0  all nodes use the addresses
  1  the switch is not possible, or a node has not applied it
  2  usage error, or no agent found`

func newSetPodIPsCommand(e *cli.Env) *cobra.Command {
	var req api.PodIPsRequest
	var peerContext string
	modes := []string{"real", "alias"}
	cmd := &cobra.Command{
		Use:   "set-pod-ips NAME real|alias",
		Short: "Switch a peer's pods between real IPs and aliases",
		Long:  setPodIPsHelp,
		Example: `  clustermesh peers set-pod-ips west real --context east --peer-context west
  clustermesh peers set-pod-ips west alias --finish`,
		Args: cobra.ExactArgs(2),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, s string) ([]cobra.Completion, cobra.ShellCompDirective) {
			if len(args) == 1 {
				return modes, cobra.ShellCompDirectiveNoFileComp
			}
			return e.CompletePeers()(cmd, args, s)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Mode = args[1]
			if !slices.Contains(modes, req.Mode) {
				return cli.UsageError("pod IPs %q: want real or alias", req.Mode)
			}
			return setPodIPs(cmd, e, args[0], peerContext, req)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&peerContext, "peer-context", "", "kubeconfig `CONTEXT` of the peer, to switch both clusters")
	flags.BoolVar(&req.Finish, "finish", false, "remove the former addresses, which breaks their connections")
	flags.BoolVar(&req.Force, "force", false, "accept CIDRs that have other routes, and ignore lagging nodes")
	flags.BoolVar(&req.DryRun, "dry-run", false, "print the addresses without changing them")
	_ = cmd.RegisterFlagCompletionFunc("peer-context",
		func(cmd *cobra.Command, args []string, s string) ([]cobra.Completion, cobra.ShellCompDirective) {
			if complete, ok := cmd.Root().GetFlagCompletionFunc("context"); ok {
				return complete(cmd, args, s)
			}
			return nil, cobra.ShellCompDirectiveNoFileComp
		})
	return cmd
}

// podIPsSide is one cluster's part of a switch.
type podIPsSide struct {
	client *api.Client
	peer   string
	now    api.PodIPs
	err    error
}

func (s *podIPsSide) set(ctx context.Context, req api.PodIPsRequest) {
	s.now, s.err = s.client.SetPodIPs(ctx, s.peer, req)
	if s.err != nil {
		s.err = fmt.Errorf("the pods of %s: %w", s.peer, s.err)
	}
}

func setPodIPs(cmd *cobra.Command, e *cli.Env, peer, peerContext string, req api.PodIPsRequest) error {
	c, err := e.AdminClient(cmd)
	if err != nil {
		return err
	}
	defer c.Close()
	sides := []*podIPsSide{{client: c, peer: peer}}
	if peerContext != "" {
		theirs, err := cli.ClusterAdminClient(cmd, peerContext)
		if err != nil {
			return err
		}
		defer theirs.Close()
		sides = append(sides, &podIPsSide{client: theirs})
		if err := tryBoth(cmd.Context(), sides[0], sides[1], req); err != nil {
			return err
		}
	}
	var wg sync.WaitGroup
	for _, s := range sides {
		wg.Go(func() { s.set(cmd.Context(), req) })
	}
	wg.Wait()
	for _, s := range sides {
		err = errors.Join(err, s.err)
		if s.err == nil {
			s.print(e)
		}
	}
	switch {
	case err != nil:
	case req.DryRun:
		fmt.Fprintln(e.Out, "dry run: nothing has changed")
	case peerContext == "":
		fmt.Fprintf(e.Out, "unless %s has switched too, run there: clustermesh peers set-pod-ips %s %s\n",
			peer, sides[0].now.Cluster, req.Mode)
	}
	return err
}

// tryBoth checks that both clusters can switch, and sets theirs.peer.
func tryBoth(ctx context.Context, ours, theirs *podIPsSide, req api.PodIPsRequest) error {
	req.DryRun = true
	ours.set(ctx, req)
	if ours.err != nil {
		return ours.err
	}
	theirs.peer = ours.now.Cluster
	theirs.set(ctx, req)
	if theirs.err == nil && theirs.now.Cluster != ours.peer {
		return cli.UsageError("--peer-context selects cluster %s, not %s", theirs.now.Cluster, ours.peer)
	}
	return theirs.err
}

func (s *podIPsSide) print(e *cli.Env) {
	fmt.Fprintf(e.Out, "pods of %s in %s:\n", s.peer, s.now.Cluster)
	for _, cidr := range s.now.Real {
		fmt.Fprintf(e.Out, "  %s (real IPs)\n", cidr)
	}
	for _, a := range s.now.Aliases {
		fmt.Fprintf(e.Out, "  %s (alias)\n", a)
	}
	for _, cidr := range s.now.Former {
		fmt.Fprintf(e.Out, "  %s (former, works until --finish)\n", cidr)
	}
	for _, warning := range s.now.Warnings {
		e.Warnf("%s", render.Printable(warning))
	}
}

// cidrLines describes a peer's aliases, and its exceptions to them.
func cidrLines(x *api.Peer) (lines []string) {
	for _, cidr := range x.RealCIDRs {
		lines = append(lines, cidr.String()+" (real IPs)")
	}
	for _, a := range x.Aliases {
		lines = append(lines, a.String()+" (alias)")
	}
	for _, a := range x.SpareAliases {
		lines = append(lines, a.String()+" (spare alias)")
	}
	return lines
}
