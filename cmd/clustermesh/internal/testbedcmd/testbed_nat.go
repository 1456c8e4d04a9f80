//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"
	"strings"

	"causeway/testbed"

	"github.com/spf13/cobra"
)

func natFlags(cmd *cobra.Command, o *testbed.Options) {
	f := cmd.Flags()
	f.Var(natFlag{o}, "nat", "put clusters behind NAT routers, as `[CLUSTER=]MODE`: dial-out, load-balancer or one-to-one (repeatable)")
	f.StringSliceVar(&o.SharedNetwork, "shared-network", nil, "with --nat, keep these `CLUSTERS` on one network, so that they connect directly")
	f.BoolVar(&o.SameNodeAddresses, "same-node-addresses", false, "with --nat, use the same node addresses in all private networks")
	f.BoolVar(&o.BlockUDP, "block-udp", false, "with --nat, make the routers drop all UDP")
}

// natFlag is the value of --nat: MODE for all clusters, CLUSTER=MODE for one.
type natFlag struct{ o *testbed.Options }

func (natFlag) Repeatable()      {}
func (f natFlag) Type() string   { return "[CLUSTER=]MODE" }
func (f natFlag) String() string { return "" }
func (f natFlag) Set(s string) error {
	setPerCluster(s, &f.o.NAT, &f.o.NATOf)
	return nil
}

// setPerCluster parses a comma-separated list of [CLUSTER=]MODE.
func setPerCluster[Mode ~string](s string, all *Mode, of *map[string]Mode) {
	for part := range strings.SplitSeq(s, ",") {
		cluster, mode, one := strings.Cut(part, "=")
		if !one {
			*all = Mode(part)
			continue
		}
		if *of == nil {
			*of = map[string]Mode{}
		}
		(*of)[cluster] = Mode(mode)
	}
}

func newTestbedRouterCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "router CLUSTER[/NODE] ACTION",
		Short: "Inject a fault into the router of a cluster or a node",
		Long: `Inject a fault into the router of a cluster that was started with --nat. ACTION is:

  block-udp  drop all UDP
  allow-udp  forward UDP again
  expire     forget all NAT mappings
  move       give the load balancer another address, to which its host name then resolves

To run a command on the router, use "clustermesh testbed exec CLUSTER/router".

In any test-bed, these actions model the source/destination check of a cloud's virtual
router for CLUSTER/NODE. "clustermesh testbed heal" does not undo them.

  drop-pod-ips   silently drop the node's untunneled pod traffic
  allow-pod-ips  forward it again`,
		Example: `  clustermesh testbed router west block-udp
  clustermesh testbed router east move
  clustermesh testbed router east/node2 drop-pod-ips`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			switch cluster, action := args[0], args[1]; action {
			case "block-udp", "allow-udp":
				return bed.BlockUDP(cmd.Context(), cluster, action == "block-udp")
			case "expire":
				return bed.ExpireNAT(cmd.Context(), cluster)
			case "move":
				return bed.MoveBalancer(cmd.Context(), cluster)
			case "drop-pod-ips", "allow-pod-ips":
				node, err := testbed.ParseNode(args[0])
				if err != nil {
					return err
				}
				return bed.Nodes().DropPodIPs(cmd.Context(), node.Cluster, node.Node, action == "drop-pod-ips")
			}
			return fmt.Errorf("unknown action %q: must be block-udp, allow-udp, expire, move, drop-pod-ips or allow-pod-ips",
				args[1])
		},
	}
}
