package peercmd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/validate"
	"causeway/k8s/remote"
	"causeway/observe/api"
)

// maxTokenBytes limits the bytes read from stdin or a file for a token.
const maxTokenBytes = 64 << 10

// connectByToken connects the cluster of a context or of a local agent to the
// token's issuer.
func connectByToken(
	e *cli.Env, cmd *cobra.Command, k kubeConnect, args []string, req api.ConnectRequest, timeout time.Duration,
	f render.Format,
) error {
	ctx := cmd.Context()
	cn := connector{&e.Console}
	e.Context = k.Context
	c, err := tokenUser(e, cmd, k)
	if err != nil {
		return err
	}
	defer c.Close()

	req.Token, err = cn.tokenArgument(ctx, args)
	if err != nil {
		return err
	}
	if k.Context != "" && len(args) == 1 && validate.Name("", req.Token) == nil {
		return cli.UsageError("%s is neither a token nor a file: for a context, use --to %[1]s", req.Token)
	}

	if k.Context != "" {
		cn.WarnAboutPolicies(ctx, k.KubeFlags)
	}
	last, err := cn.join(ctx, c, req, timeout, f)
	if err != nil {
		return err
	}
	if k.Context == "" {
		cn.warnOfTrustDomain(ctx, c, last.Peer)
		return nil
	}

	// The CA holder may be a controller, which has no trust bundles.
	if agent, err := e.Client(cmd); err == nil {
		defer agent.Close()
		cn.warnOfTrustDomain(ctx, agent, last.Peer)
	}
	cn.PrintNext(f, cli.HintsAfterConnect(k.Context)...)
	return nil
}

// tokenUser returns a client for the CA holder of the cluster that uses the token.
func tokenUser(e *cli.Env, cmd *cobra.Command, k kubeConnect) (*api.Client, error) {
	if k.Context != "" && cmd.Flags().Changed("namespace") {
		at := remote.Place{Cluster: k.Context, Namespace: k.Namespace, CAHolder: true}
		return cli.RemoteClient(k.Kubeconfig, k.Context, at)
	}
	return e.AdminClient(cmd)
}

// tokenArgument returns the token from the argument, a file or stdin.
func (cn connector) tokenArgument(ctx context.Context, args []string) (string, error) {
	if len(args) == 1 && args[0] != "-" {
		return tokenOrFile(args[0])
	}
	if cn.TerminalIn {
		if len(args) == 0 {
			return "", cli.UsageError("no token specified: run clustermesh token create in the other cluster, " +
				"and pass the token, or - for stdin; if you have that cluster's context, use --to instead")
		}
		fmt.Fprint(cn.Err, "token: ")
	}

	line, err := bufio.NewReader(io.LimitReader(cn.TextIn(), maxTokenBytes)).ReadString('\n')
	switch token := strings.TrimSpace(line); {
	case ctx.Err() != nil:
		return "", &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted; nothing was changed")}
	case token != "":
		return token, nil
	case err != nil && err != io.EOF:
		return "", fmt.Errorf("read the token from stdin: %w", err)
	}
	return "", cli.UsageError("no token on stdin: the first line must be the output of clustermesh token create")
}

// tokenOrFile returns the first line of the file that arg names, or else arg.
func tokenOrFile(arg string) (string, error) {
	if info, err := os.Stat(arg); err != nil || info.IsDir() {
		return arg, nil
	}

	file, err := os.Open(arg)
	if err != nil {
		return "", fmt.Errorf("read the token: %w", err)
	}
	defer file.Close()

	// Any other file's contents must not be sent to a cluster.
	line, _ := bufio.NewReader(io.LimitReader(cli.AsUTF8(file), maxTokenBytes)).ReadString('\n')
	if !cli.TokenPattern.MatchString(line) {
		return "", cli.UsageError("no token in %s: its first line must be the output of clustermesh token create", arg)
	}
	return strings.TrimSpace(line), nil
}
