//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedKillCommand() *cobra.Command {
	var graceful bool
	cmd := &cobra.Command{
		Use:   "kill COMPONENT CLUSTER[/NODE]",
		Short: "Kill a process, node or cluster",
		Long: `Kill a process with SIGKILL, or simulate a power failure. COMPONENT is one of:

  agent      a node's agent; traffic is not affected
  kvstore    a cluster's etcd
  node       a node's network link and all its processes, including pods
  cluster    all nodes and etcd
  wireguard  a node's userspace WireGuard process; the agent restarts it
  proxy      a node's L7 proxy; the agent restarts it
  transit    a node's transit process; the agent restarts it

With Kubernetes, it can also be kubelet, apiserver, controller-manager or scheduler.
Containers survive their kubelet. With --gateway, it can also be controller.

A killed node keeps its kernel state: interfaces, BPF pins and /run. To lose those, use
"testbed reboot node". To lose its disk too, use "testbed replace node".`,
		Example: `  clustermesh testbed kill agent east/node1
  clustermesh testbed kill kvstore west
  clustermesh testbed kill node west/node2
  clustermesh testbed kill cluster west
  clustermesh testbed kill wireguard east/node1
  clustermesh testbed kill proxy east/node1
  clustermesh testbed kill apiserver west`,
		Args: victimArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			bed, victim, err := openVictim(cmd, args)
			if err != nil {
				return err
			}
			victim.Graceful = graceful
			return bed.Kill(cmd.Context(), victim)
		},
	}
	cmd.Flags().BoolVar(&graceful, "graceful", false, "send the process SIGTERM, and SIGKILL only after 30s")
	return cmd
}

func newTestbedStartCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "start COMPONENT CLUSTER[/NODE]",
		Short: "Restart a killed process, node or cluster",
		Long: `Start a component and wait until it is healthy. COMPONENT is agent, kvstore, node,
cluster, controller, kubelet, apiserver, controller-manager or scheduler.

A node restarts with its pods. For a cluster, every stopped component is started. An
agent that cannot reach etcd only needs to respond.`,
		Example: `  clustermesh testbed start agent east/node1
  clustermesh testbed start kvstore west
  clustermesh testbed start node west/node2
  clustermesh testbed start cluster west
  clustermesh testbed start apiserver west`,
		Args: victimArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			bed, victim, err := openVictim(cmd, args)
			if err != nil {
				return err
			}
			began := time.Now()
			if err := bed.Start(cmd.Context(), victim); err != nil {
				return showLog(cmd, err)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%v is up (%.2fs)\n", victim, time.Since(began).Seconds())
			return nil
		},
	}
}

func victimArgs(cmd *cobra.Command, args []string) error {
	if len(args) != 2 {
		return cli.UsageError("specify a component and its location: %s; --help lists the components", cmd.UseLine())
	}
	return nil
}

func openVictim(cmd *cobra.Command, args []string) (*testbed.Bed, testbed.Victim, error) {
	victim, err := testbed.ParseVictim(args[0], args[1])
	if err != nil {
		return nil, victim, cli.UsageError("%w", err)
	}
	bed, err := openBed(cmd)
	return bed, victim, err
}

func newTestbedPartitionCommand() *cobra.Command {
	p := testbed.Partition{}
	cmd := &cobra.Command{
		Use:   "partition A B",
		Short: "Drop packets between two clusters or nodes",
		Long: `Drop packets between A and B until healed. Each is a cluster (its nodes and etcd) or
CLUSTER/NODE.

With --port, only packets to or from that underlay port are dropped. Pod traffic uses
udp/51871 and udp/51872 (WireGuard), or udp/4789 (VXLAN) without encryption.

With --nat, a partition between private networks matches their public addresses:
  - Name whole clusters. Only with one-to-one NAT does a node have its own address.
  - --port matches the translated ports. A load balancer's is 443, and source ports are
    random except with one-to-one NAT.
  - Both clusters need a NAT router.
With --same-node-addresses, a partition within one cluster is rejected, because it
would also hit the others.`,
		Example: `  clustermesh testbed partition east west
  clustermesh testbed partition east/node1 west --one-way
  clustermesh testbed partition east west --loss 30

  # Block only UDP gossip
  clustermesh testbed partition east/node1 east/node2 --port udp/7956`,
		Args: locationArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			p.A = args[0]
			p.B = args[1]
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			return bed.Partition(cmd.Context(), p)
		},
	}
	cmd.Flags().Var(&p.Port, "port", "drop only packets to or from this `PROTOCOL/PORT`")
	cmd.Flags().BoolVar(&p.OneWay, "one-way", false, "drop only packets from A to B")
	cmd.Flags().Float64Var(&p.Loss, "loss", 100, "`PERCENT` of packets to drop")
	return cmd
}

func locationArgs(cmd *cobra.Command, args []string) error {
	if len(args) != 2 {
		return cli.UsageError("specify two targets, each CLUSTER or CLUSTER/NODE: %s", cmd.UseLine())
	}
	return nil
}

func newTestbedHealCommand() *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "heal A B",
		Short: "Remove injected faults",
		Long: `Remove all partitions, MTU limits and delays between A and B. Use the original names, in
either order. With --all, packet loss and clock skew are removed too, which restarts
agents with a skewed clock.

In a test-bed that was started with --rtt, delays are reset to that instead.`,
		Example: "  clustermesh testbed heal east west\n  clustermesh testbed heal --all",
		Args: func(cmd *cobra.Command, args []string) error {
			if all && len(args) == 0 {
				return nil
			}
			return locationArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			if all {
				return bed.HealAll(cmd.Context())
			}
			return bed.Heal(cmd.Context(), args[0], args[1])
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "remove all partitions, MTU limits, delays, packet loss and clock skew")
	return cmd
}

func newTestbedLossCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "loss PERCENT",
		Short: "Inject packet loss on every link",
		Long: `Drop a percentage of packets on every underlay link until set to 0 or healed. Directions
are independent, so at 5% about 90% of round trips succeed. A partition with higher loss
takes precedence.`,
		Example: `  clustermesh testbed loss 5
  clustermesh testbed loss 0`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError("specify the percentage of packets to drop: %s", cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			percent, err := strconv.ParseFloat(strings.TrimSuffix(args[0], "%"), 64)
			if err != nil {
				return cli.UsageError("invalid percentage %q", args[0])
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			return bed.LoseEverywhere(cmd.Context(), percent)
		},
	}
}

func newTestbedMTUCommand() *cobra.Command {
	p := testbed.PathMTU{}
	cmd := &cobra.Command{
		Use:   "mtu A B SIZE",
		Short: "Lower the path MTU between two clusters or nodes",
		Long: `Drop packets larger than SIZE bytes between A and B, without ICMP errors, until healed.
Each is a cluster (its nodes and etcd) or CLUSTER/NODE.

With --fragment, a router with that MTU joins the path instead. It fragments IPv4 packets
without DF, and responds to other large packets with an ICMP error.

SIZE applies to IP packets on the underlay, whose MTU is 1500 or that of "up --mtu".
Encapsulation adds 110 bytes plus WireGuard padding to a pod's packet, or 50 bytes without
encryption. An IPv6 underlay adds 20 more.`,
		Example: `  clustermesh testbed mtu east west 1400
  clustermesh testbed mtu east/node1 west 1400 --one-way
  clustermesh testbed mtu east west 1400 --fragment`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 3 {
				return cli.UsageError("specify two targets, each CLUSTER or CLUSTER/NODE, and a size: %s", cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			p.A = args[0]
			p.B = args[1]
			if p.Size, err = strconv.Atoi(args[2]); err != nil {
				return cli.UsageError("invalid size %q: use a number of bytes, such as 1400", args[2])
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			return bed.SetPathMTU(cmd.Context(), p)
		},
	}
	cmd.Flags().BoolVar(&p.OneWay, "one-way", false, "limit only packets from A to B")
	cmd.Flags().BoolVar(&p.Fragment, "fragment", false, "fragment large packets or report them, as a router does")
	return cmd
}

func newTestbedExpireCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "expire CLUSTER PEER",
		Short: "Expire a cluster's peer-issued certificate",
		Long: `Replace the certificate that CLUSTER uses for PEER with one that expired a minute ago,
as after a long partition. Open connections are not affected. To recover, reconnect with
a new token.`,
		Example: `  clustermesh testbed expire east west
  clustermesh token create --node west/node1 | clustermesh connect --node east/node1`,
		Args: locationArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			return bed.Expire(cmd.Context(), args[0], args[1])
		},
	}
}

func newTestbedClockCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "clock CLUSTER[/NODE] OFFSET",
		Short: "Skew the agents' clocks",
		Long: `Offset the clocks of a cluster's or node's agents until set to 0 or healed. Running
agents are restarted, and stopped agents get the offset when they start. etcd, pods and
the CLI keep the host's time.

Put flags before CLUSTER, because OFFSET may start with "-".`,
		Example: `  clustermesh testbed clock east +5m
  clustermesh testbed clock west/node1 -1h
  clustermesh testbed clock east 0`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 2 {
				return cli.UsageError("specify a cluster or node and a clock offset, after any flags: %s", cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			offset, err := testbed.ParseClockOffset(args[1])
			if err != nil {
				return cli.UsageError("%w", err)
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			return showLog(cmd, bed.SetClock(cmd.Context(), args[0], offset))
		},
	}
	// Do not parse an offset such as -1h as a flag.
	cmd.Flags().SetInterspersed(false)
	return cmd
}

func newTestbedFlapCommand() *cobra.Command {
	o := testbed.FlapOptions{}
	cmd := &cobra.Command{
		Use:   "flap CLUSTER/NODE",
		Short: "Flap a node's network link",
		Long: `Take a node's link down and up until --times or --duration is reached, or the node is
killed. The link is left up, even after Ctrl-C.`,
		Example: `  clustermesh testbed flap east/node1 --down 300ms --up 700ms --times 10
  clustermesh testbed flap east/node1 --duration 1m`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError("specify a node: %s", cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := testbed.ParseNode(args[0])
			if err != nil {
				return cli.UsageError("%w", err)
			}
			if o.Duration > 0 && !cmd.Flags().Changed("times") {
				o.Times = 0
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			times, err := bed.Flap(cmd.Context(), node, o)
			if err != nil {
				return fmt.Errorf("after %d cycles: %w", times, err)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "the link of %v went down and up %d times, and is up\n", node, times)
			return nil
		},
	}
	cmd.Flags().DurationVar(&o.Down, "down", 300*time.Millisecond, "time down per cycle")
	cmd.Flags().DurationVar(&o.Up, "up", 700*time.Millisecond, "time up per cycle")
	cmd.Flags().IntVar(&o.Times, "times", 10, "number of cycles")
	cmd.Flags().DurationVar(&o.Duration, "duration", 0, "total time to flap")
	return cmd
}
