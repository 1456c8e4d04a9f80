// Command nodes runs real kubeadm clusters for use by hand.
// See docs/develop/testbed.md#real-nodes.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"syscall"

	"causeway/testbed/internal/kubeadm"
)

const usage = `usage: nodes [-bed NAME] [-kubernetes VERSION] COMMAND

  prepare                   install what nodes need in the user's cache directory
  up CLUSTER[,SETTING]...   start clusters. Settings: nodes=N, network=none|ptp,
                            kube-proxy=iptables|nftables|none, pod-cidr=CIDR,
                            service-cidr=CIDR, node-mask=BITS, no-plugins, storage
  push BINARY               push a static clustermesh as an image, print the image's
                            name, and install the binary on the workstation
  load FILE.tar             import an image archive on all nodes
  exec PLACE COMMAND...     run a command on a node, "workstation" or "outside"
  stop NODE                 cut a node's power
  start NODE [ADDRESS]      boot it again
  freeze, thaw              suspend and resume all processes
  down                      remove the bed
  down-at-eof               remove it when standard input closes

`

var errUsage = errors.New("unknown command or wrong number of arguments: see -help")

func main() {
	name := flag.String("bed", cmp.Or(os.Getenv("CAUSEWAY_BED"), "default"), "the bed's `NAME`, also in $CAUSEWAY_BED")
	version := flag.String("kubernetes", kubeadm.Newest, "the `VERSION` for prepare and up")
	flag.Usage = func() {
		fmt.Fprint(os.Stderr, usage)
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}

	if err := run(context.Background(), *name, *version, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "nodes:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, name, version string, words []string) error {
	command := words[0]
	args := words[1:]
	switch {
	case command == "prepare" && len(args) == 0:
		return kubeadm.Prepare(ctx, version)
	case command == "up":
		return up(ctx, name, version, args)
	case command == "down" && len(args) == 0:
		return kubeadm.Down(ctx, name)
	case command == "down-at-eof" && len(args) == 0:
		io.Copy(io.Discard, os.Stdin)
		return kubeadm.Down(ctx, name)
	}

	b, err := kubeadm.Open(name)
	if err != nil {
		return err
	}
	switch {
	case command == "push" && len(args) == 1:
		return push(ctx, b, args[0])
	case command == "load" && len(args) == 1:
		return load(ctx, b, args[0])
	case command == "exec" && len(args) > 1:
		return execute(ctx, b, args[0], args[1:])
	case command == "stop" && len(args) == 1:
		return stop(ctx, b, args[0])
	case command == "start" && (len(args) == 1 || len(args) == 2):
		return start(ctx, b, args)
	case (command == "freeze" || command == "thaw") && len(args) == 0:
		return b.Freeze(command == "freeze")
	}
	return errUsage
}

func push(ctx context.Context, b *kubeadm.Bed, binary string) error {
	image, err := b.Push(ctx, binary)
	if err != nil {
		return err
	}
	fmt.Println(image)
	return nil
}

func load(ctx context.Context, b *kubeadm.Bed, file string) error {
	for _, n := range b.Nodes() {
		if err := n.Load(ctx, file); err != nil {
			return err
		}
	}
	return nil
}

// execute replaces this process, so the command keeps the terminal.
func execute(ctx context.Context, b *kubeadm.Bed, place string, args []string) error {
	var cmd *exec.Cmd
	switch place {
	case "workstation":
		cmd = b.Workstation(ctx, args...)
	case "outside":
		cmd = b.Outside(ctx, args...)
	default:
		n, err := findNode(b, place)
		if err != nil {
			return err
		}
		cmd = n.Command(ctx, args...)
	}
	return syscall.Exec(cmd.Path, cmd.Args, cmd.Environ())
}

func stop(ctx context.Context, b *kubeadm.Bed, name string) error {
	n, err := findNode(b, name)
	if err != nil {
		return err
	}
	return n.Stop(ctx)
}

func start(ctx context.Context, b *kubeadm.Bed, args []string) error {
	n, err := findNode(b, args[0])
	if err != nil {
		return err
	}
	if len(args) == 1 {
		return n.Start(ctx)
	}

	address, err := netip.ParseAddr(args[1])
	if err != nil {
		return err
	}
	return n.StartAt(ctx, address)
}

func findNode(b *kubeadm.Bed, name string) (kubeadm.Node, error) {
	nodes := b.Nodes()
	i := slices.IndexFunc(nodes, func(n kubeadm.Node) bool { return n.Name == name })
	if i < 0 {
		return kubeadm.Node{}, fmt.Errorf("the bed %s has no node %q: use a name such as %s", b.Name, name, nodes[0].Name)
	}
	return nodes[i], nil
}
