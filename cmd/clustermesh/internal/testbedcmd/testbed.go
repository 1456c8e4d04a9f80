//go:build linux && !client && !image

package testbedcmd

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/installopt"
	"causeway/k8s/install/options"
	"causeway/testbed"
)

// NewTestbedCommand returns "clustermesh testbed" with its subcommands.
func NewTestbedCommand(e *cli.Env) *cobra.Command {
	cmd := cli.ParentCommand("testbed", "Run test clusters in network namespaces", `  clustermesh testbed up
  clustermesh testbed pod run east/node1 web --labels app=web -- \
      clustermesh testbed serve --name east/web
  clustermesh testbed exec west/node1 -- clustermesh status
  clustermesh testbed down`,
		newTestbedUpCommand(), newTestbedDownCommand(), newTestbedStatusCommand(),
		newTestbedPodCommand(), newTestbedExecCommand(),
		newTestbedKillCommand(), newTestbedStartCommand(), newTestbedPartitionCommand(), newTestbedLossCommand(), newTestbedMTUCommand(),
		newTestbedAddCommand(), newTestbedRemoveCommand(), newTestbedReplaceCommand(), newTestbedRebootCommand(),
		newTestbedMachineCommand(), newTestbedAgeCommand(), newTestbedDelayCommand(), newTestbedDelayLineCommand(),
		newTestbedFlapCommand(), newTestbedClockCommand(), newTestbedExpireCommand(), newTestbedRouterCommand(), newTestbedHealCommand(),
		newTestbedScenarioCommand(e), newTestbedFailoverCommand(e), newTestbedScaleCommand(), newTestbedKubernetesCommand(), newTestbedForwardCommand(), newTestbedWorldCommand(), newTestbedEgressCommand(), newTestbedCNICommand(),
		newTestbedServeCommand(), newTestbedLoadCommand())
	cmd.Long = `Run clusters on this machine. Each node and pod is a dual-stack network namespace. Each
cluster runs etcd, each node runs an agent, and traffic uses real VXLAN and WireGuard
tunnels. Needs root, and does not modify the host's network namespace.

A test-bed runs until "clustermesh testbed down", even after you log out. Its namespaces
appear in "ip netns list", and tools such as tcpdump and curl work inside them.`
	cmd.PersistentFlags().String("dir", testbed.DefaultDir, "test-bed state `DIR`; each test-bed has its own")
	return cmd
}

func testbedDir(cmd *cobra.Command) string {
	dir, _ := cmd.Flags().GetString("dir")
	return dir
}

func openBed(cmd *cobra.Command) (*testbed.Bed, error) { return testbed.Open(testbedDir(cmd)) }

// testbedPrinter returns a printer for the command's output.
func testbedPrinter(cmd *cobra.Command) *render.Printer {
	color := cmd.OutOrStdout() == os.Stdout && term.IsTerminal(int(os.Stdout.Fd())) && os.Getenv("NO_COLOR") == ""
	return &render.Printer{W: cmd.OutOrStdout(), Colour: color, Now: time.Now()}
}

// withOutput adds -o to a command, and prints its result.
func withOutput[T any](cmd *cobra.Command, get func(*cobra.Command, []string) (T, error), print func(*render.Printer, T)) *cobra.Command {
	f := render.FormatTable
	var wide bool
	cli.FormatFlag(cmd, &f, &wide)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		v, err := get(cmd, args)
		if err != nil {
			return showLog(cmd, err)
		}
		if f != render.FormatTable {
			return render.Encode(cmd.OutOrStdout(), f, v, false)
		}

		p := testbedPrinter(cmd)
		if p.W == os.Stdout && !wide {
			p.Width, _, _ = term.GetSize(int(os.Stdout.Fd())) // 0 for a pipe
		}
		print(p, v)
		return nil
	}
	return cmd
}

// showLog prints the end of a failed process's log, before the error.
func showLog(cmd *cobra.Command, err error) error {
	var failed *testbed.ProcessError
	if !errors.As(err, &failed) || len(failed.Tail) == 0 {
		return err
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "Last lines of %s:\n", failed.Log)
	for _, line := range failed.Tail {
		fmt.Fprintf(cmd.ErrOrStderr(), "  %s\n", render.Printable(line))
	}
	return err
}

func newTestbedUpCommand() *cobra.Command {
	o := testbed.Options{Underlay: testbed.UnderlayIPv4}
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Start a test-bed",
		Long: `Start a test-bed and wait until etcd and all agents are healthy. The command first
removes leftovers from a killed run, and cleans up if it fails or is interrupted.

With --kubernetes, each cluster also runs a real API server, controller manager and
scheduler. Each node runs a kubelet whose containers are plain processes. These are
built from source on first use, which takes a few minutes. --gateway adds Gateway API,
Ingress and an address pool that the external host ("testbed exec world") can reach.

--network aws, azure, azure-overlay and calico also work without Kubernetes. chained
needs --kubernetes, and none, cilium and cilium-kpr need --kubernetes and --bare.`,
		Example: `  clustermesh testbed up
  clustermesh testbed up --clusters north,south,far --nodes 3
  clustermesh testbed up --unconnected
  clustermesh testbed up --underlay ipv6

  # Distant clusters; see "clustermesh testbed delay"
  clustermesh testbed up --rtt 250ms --loss 2

  # Disable encryption everywhere, or only within west
  clustermesh testbed up --encryption off
  clustermesh testbed up --encryption west=off

  # Two private networks with the same addresses; east exposes one port
  clustermesh testbed up --nat east=load-balancer,west=dial-out --same-node-addresses --same-ranges

  # Run Kubernetes, optionally with another CNI plugin in west
  clustermesh testbed up --kubernetes
  clustermesh testbed up --kubernetes --network west=chained

  # Add Gateway API, Ingress and LoadBalancer Services
  clustermesh testbed up --kubernetes --gateway

  # Run Kubernetes without Causeway, to try the installer
  clustermesh testbed up --kubernetes --bare --nodes 3

  # Imitate an EKS cluster and one with Calico
  clustermesh testbed up --kubernetes --bare --network east=aws --network west=calico

  # Start a second test-bed
  clustermesh testbed up --dir /run/mine --clusters a,b`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			p := testbedPrinter(cmd)
			o.Dir = testbedDir(cmd)
			o.Progress = func(e testbed.Event) { p.Printf("%6.2fs  %s\n", e.Elapsed.Seconds(), e.Text) }
			bed, err := testbed.Up(cmd.Context(), o)
			if err != nil {
				return showLog(cmd, err)
			}
			printUp(p, bed, o)
			return nil
		},
	}
	cmd.Flags().StringSliceVar(&o.Clusters, "clusters", []string{"east", "west"}, "cluster `NAMES`; IDs are assigned in order from 1")
	cmd.Flags().IntVar(&o.Nodes, "nodes", 2, fmt.Sprintf("nodes per cluster, 1 to %d", testbed.MaxNodes))
	cmd.Flags().Var((*underlayFlag)(&o.Underlay), "underlay", "IP family of the node network")
	cmd.Flags().IntVar(&o.Links.MTU, "mtu", 0, "MTU of the node network in `BYTES` (default 1500)")
	cmd.Flags().BoolVar(&o.Links.Checksums, "checksums", false, "compute and verify checksums on the node network")
	cmd.Flags().Var(encryptionsFlag{&o}, "encryption", "encryption as `[CLUSTER=]MODE`: all, inter-cluster or off (repeatable)")
	cmd.Flags().StringVar((*string)(&o.BigTCP), "big-tcp", "", "BIG TCP `MODE`: off, on or auto (default off)")
	cmd.Flags().StringVar((*string)(&o.Routing), "routing", "",
		"routing `MODE`: tunnel, or hybrid, with which encryption defaults to inter-cluster")
	cmd.Flags().StringSliceVar(&o.DropPodIPs, "drop-pod-ips", nil,
		"drop the untunneled pod traffic of `CLUSTER/NODE`, as a cloud's router does (repeatable)")
	cmd.Flags().IntVar(&o.MaxConnections, "max-connections", 0, "`NUMBER` of connections per table of a node (default: by memory and CPUs)")
	cmd.Flags().TextVar(&o.ExternalCIDR, "external-cidr", o.ExternalCIDR, "allow external backends in `CIDR`")
	cmd.Flags().BoolVar(&o.MasqueradeBPF, "masquerade-bpf", false, "masquerade TCP in BPF, in clusters that are not chained")
	cmd.Flags().BoolVar(&o.Unconnected, "unconnected", false, "do not connect the clusters")
	cmd.Flags().BoolVar(&o.Kubernetes, "kubernetes", false, "run Kubernetes in every cluster")
	cmd.Flags().BoolVar(&o.NodeCredentials, "node-credentials", false, "join each node with a token, so that it has its own etcd user; not with --kubernetes")
	cmd.Flags().BoolVar(&o.WorkloadIdentity, "workload-identity", false, "give pods SPIFFE SVIDs; with --kubernetes, run a controller that signs them")
	cmd.Flags().BoolVar(&o.Gateway, "gateway", false, "with --kubernetes, install Gateway API and run a controller with an address pool")
	cmd.Flags().StringSliceVar(&o.GlobalDNS.Zones, "global-dns-zone", nil,
		"serve these DNS `ZONES` on port 53 of the nodes")
	cmd.Flags().StringVar(&o.GlobalDNS.TTL, "global-dns-ttl", "",
		"TTL of the zones' responses, a `DURATION` (default 10s)")
	cmd.Flags().StringSliceVar(&o.GlobalDNS.Resolvers, "global-dns-resolver", nil,
		"check the zones' delegation with the resolver at `IP[:PORT]`")
	cmd.Flags().BoolVar(&o.TLSInspection, "tls-inspection", false, "with --kubernetes, run a controller that supplies the keys for TLS inspection")
	cmd.Flags().Var(networksFlag{&o}, "network", "pod network as `[CLUSTER=]MODE`: cni, none (no node CIDRs), chained (bridge and host-local), aws, azure, azure-overlay, calico, cilium or cilium-kpr (repeatable)")
	cmd.Flags().BoolVar(&o.SameRanges, "same-ranges", false, "use the same pod and Service CIDRs in all clusters; aws and azure clusters share one subnet")
	natFlags(cmd, &o)
	distanceFlags(cmd, &o.Distance)
	cmd.Flags().BoolVar(&o.Bare, "bare", false, "with --kubernetes, do not install Causeway")
	cmd.Flags().StringArrayVar(&o.CiliumConfig, "cilium-config", nil, "with --network cilium or cilium-kpr, set `KEY=VALUE` in Cilium's ConfigMap (repeatable)")
	cmd.Flags().BoolVar(&o.CiliumNative, "cilium-native", false, "with --network cilium or cilium-kpr, use Cilium's native routing in place of VXLAN")
	cmd.Flags().BoolVar(&o.CiliumMesh, "cilium-mesh", false, "with --network cilium or cilium-kpr, connect the clusters with Cilium's ClusterMesh")
	cmd.Flags().StringVar(&o.KubernetesProgram, "kubernetes-program", "", "use this prebuilt testbed/thirdparty/kubernetes binary `FILE`")
	cmd.Flags().DurationVar(&o.Timeout, "timeout", 0, "startup timeout, excluding the build (default: 2m, plus 1s per node, plus 90s with Kubernetes; doubled by --cilium-mesh)")
	cmd.Flags().StringVar(&o.LogLevel, "log-level", "", "agent log `LEVEL`: debug, info, warn or error")
	return cmd
}

func printUp(p *render.Printer, bed *testbed.Bed, o testbed.Options) {
	first := o.Clusters[0] + "/node1"
	dir := ""
	if bed.Dir() != testbed.DefaultDir {
		dir = " --dir " + bed.Dir()
	}
	p.Printf("\nThe test-bed is up in %s. Try:\n", bed.Dir())
	if o.Kubernetes {
		p.Printf("  export KUBECONFIG=%s PATH=%s:$PATH\n", bed.Kubeconfig(), bed.BinDir())
		p.Printf("  kubectl --context %s get nodes\n", o.Clusters[0])
	}
	if o.Bare {
		members := ""
		if o.Nodes < installopt.DefaultMembers {
			members = " --etcd-members 1"
		}
		for _, c := range o.Clusters {
			mode := ""
			if o.NetworkFor(c).Chained() {
				mode = " --mode " + options.ModeChained
			}
			p.Printf("  clustermesh install --context %s%s%s\n", c, mode, members)
		}
		if len(o.Clusters) > 1 {
			p.Printf("  clustermesh connect --context %s --to %s\n", o.Clusters[0], o.Clusters[1])
		}
		p.Printf("  clustermesh testbed down%s\n", dir)
		return
	}
	if o.Kubernetes {
		p.Printf("  kubectl --context %s create deployment shop --replicas 3 --port 8080 --image agnhost -- agnhost netexec\n", o.Clusters[0])
	}
	if o.Unconnected && len(o.Clusters) > 1 {
		flags := dir
		if len(o.Clusters) > 2 {
			flags += " --introduce"
		}
		p.Printf("  clustermesh token create%s --node %s | clustermesh connect%s --node %s/node1\n", flags, first, flags, o.Clusters[1])
	}
	for _, line := range []string{
		fmt.Sprintf("testbed status%s", dir),
		fmt.Sprintf("testbed pod run%s %s web --labels app=web --ready-port 8080 -- clustermesh testbed serve --name %s/web", dir, first, o.Clusters[0]),
		fmt.Sprintf("testbed exec%s %s -- clustermesh status", dir, first),
		fmt.Sprintf("testbed down%s", dir),
	} {
		p.Printf("  clustermesh %s\n", line)
	}
}

func newTestbedDownCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "down",
		Short: "Stop a test-bed and clean up",
		Long: `Remove a test-bed's processes, namespaces, BPF programs, mounts, cgroups and files. Also
works on a partly started or damaged test-bed, and succeeds if there is none.

Exit codes:
  0  everything was removed
  1  cleanup failed; the error names what remains`,
		Example: "  clustermesh testbed down\n  clustermesh testbed down --dir /run/mine",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			p := testbedPrinter(cmd)
			dir := testbedDir(cmd)
			there, err := testbed.Leftovers(dir)
			if err != nil {
				return err
			}
			if len(there) == 0 {
				p.Printf("There is no test-bed in %s, and nothing to clean up.\n", dir)
				return nil
			}
			began := time.Now()
			if err := testbed.Clean(cmd.Context(), dir); err != nil {
				return err
			}
			left, err := testbed.Leftovers(dir)
			if err != nil {
				return err
			}
			if len(left) > 0 {
				return fmt.Errorf("not removed: %s", strings.Join(left, ", "))
			}
			p.Printf("The test-bed in %s is down, nothing is left (%.2fs).\n", dir, time.Since(began).Seconds())
			return nil
		},
	}
}
