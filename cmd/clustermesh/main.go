// Command clustermesh is Causeway's main binary. It contains the node agent,
// the CLI that queries and controls it, and a test-bed that runs whole clusters
// on one machine.
//
// root.go assembles the command tree from the packages internal/*cmd. Files with
// the constraint "linux && !client" need Linux. Their package's client.go replaces
// them on macOS and Windows, and on Linux with the build tag "client".
//
// The container image runs privileged on every node, so its build tag "image" omits
// the test-bed, which can kill nodes and drop packets. Files named image.go replace it.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/daemoncmd"
	_ "causeway/cmd/clustermesh/internal/heap" // defers GC during startup
	"causeway/cmd/clustermesh/internal/inspectcmd"
	"causeway/k8s"
)

func main() {
	daemoncmd.RunIfPlugin()
	os.Exit(run(signalContext(), &cli.Env{
		In:          os.Stdin,
		Out:         os.Stdout,
		Err:         os.Stderr,
		Terminal:    cli.IsTerminal(os.Stdout),
		TerminalIn:  term.IsTerminal(int(os.Stdin.Fd())),
		TerminalErr: cli.IsTerminal(os.Stderr),
		Now:         time.Now,
		Getenv:      os.Getenv,
		Width: func() int {
			width, _, _ := term.GetSize(int(os.Stdout.Fd())) // 0 if unknown
			return width
		},
		Connect:        cli.LocalClient,
		Testbed:        localTestbed{},
		InCluster:      cli.ClusterClient,
		AdminInCluster: cli.ClusterAdminClient,
		IsCAMissing:    inspectcmd.IsCAMissing,
		ExecInCluster:  cli.ExecClient,
		CurrentContext: k8s.CurrentContext,
	}, os.Args[1:]))
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, e *cli.Env, args []string) int {
	root, started := newRootCommand(e)
	if isCompleting(args) {
		addDefaultCompletions(root)
	}

	e.Interrupted = ctx.Done()
	expanded := expandListAlias(root, args)
	root.SetArgs(expanded)
	rejectRepeatedFlags(root, expanded)
	if c, _, err := root.Find(expanded); err == nil {
		acceptDays(c)
	}

	cmd, err := root.ExecuteContextC(ctx)
	code := cli.ExitCode(ctx, err, *started)
	if code == cli.ExitUsage && !*started {
		err = explainUsage(cmd, args, err)
	}

	var silent *cli.ExitError
	if err != nil && !(errors.As(err, &silent) && silent.Err == nil) {
		text := cli.CleanError(cli.HideTokens(err.Error()))
		if code == cli.ExitInterrupted {
			text = strings.ReplaceAll(text, context.Canceled.Error(), "interrupted")
		}
		fmt.Fprintln(e.Err, "error:", text)
	}
	return code
}
