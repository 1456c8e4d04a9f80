package diagnosecmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/atomicfile"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// bundleNameTimeout bounds the wait for the agent's name, which only makes a
// nicer file name.
const bundleNameTimeout = 2 * time.Second

type bundleOptions struct {
	force, progress bool
	cpuProfile      time.Duration
}

// bundler writes support bundles.
type bundler struct{ *cli.Env }

func NewBundleCommand(e *cli.Env) *cobra.Command {
	var file string
	var all bool
	var o bundleOptions
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Collect a support bundle for a bug report",
		Long: `Write the node's state, tables, BPF maps, policies, recent failed flows, logs, metrics,
netfilter rules, routes and CNI configuration, and the agent's heap and CPU profiles, to a
gzipped tar file. The bundle contains names, IP addresses and the paths of failed requests,
but no keys, tokens or header values.

The default file is causeway-CLUSTER-NODE-TIME.tar.gz in the current directory. Only its
owner can read it. An existing file is not overwritten without --force.

Exit codes:
  0    bundle written
  1    failed; no partial file is left
  2    usage error, or no agent found
  130  interrupted; no partial file is left`,
		Example: `  clustermesh bundle
  clustermesh bundle --output /tmp/west.tar.gz --node west/node1
  clustermesh bundle --all-nodes --context east --output east
  clustermesh bundle --output - | tar -tz`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file == "-" && e.Terminal {
				return cli.UsageError("refusing to write a compressed archive to the terminal: pipe the output, or pass a file name to --output")
			}
			if o.cpuProfile < 0 || o.cpuProfile > api.MaxCPUProfile {
				return cli.UsageError("--cpu-profile %v: want 0s to %v", o.cpuProfile, api.MaxCPUProfile)
			}

			// A report about a failed upgrade needs the old agents' bundles too.
			cmd.SetContext(api.WithAnyVersion(cmd.Context()))
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if all {
				return bundler{e}.bundleAll(cmd, c, file, o)
			}
			if file == "-" {
				return c.BundleWithProfile(cmd.Context(), e.Out, o.cpuProfile)
			}
			if file == "" {
				if file, err = (bundler{e}).bundleName(cmd.Context(), c); err != nil {
					return err
				}
			}
			o.progress = e.TerminalErr
			return bundler{e}.bundle(cmd.Context(), c, file, o, e.Out)
		},
	}
	cmd.Flags().StringVar(&file, "output", "", "output `FILE`, or - for stdout")
	cmd.Flags().DurationVar(&o.cpuProfile, "cpu-profile", api.DefaultCPUProfile, "`DURATION` of the CPU profile, at most 1m; 0 omits it")
	cmd.Flags().BoolVar(&o.force, "force", false, "overwrite an existing file")
	cmd.Flags().BoolVar(&all, "all-nodes", false, "collect a bundle from every node; --output is then a directory")
	return cmd
}

// bundleAll writes a file for each node of the cluster into a folder.
func (bd bundler) bundleAll(cmd *cobra.Command, c *api.Client, folder string, o bundleOptions) error {
	if folder == "-" {
		return cli.UsageError("--all-nodes writes several files: specify a directory with --output")
	}
	if folder != "" {
		if err := os.MkdirAll(folder, 0o700); err != nil {
			return fmt.Errorf("create the bundle directory: %w", err)
		}
	}
	var saying sync.Mutex
	failed, err := bd.OnEachNode(cmd, c, func(ctx context.Context, _ string, c *api.Client) error {
		name, err := bd.bundleName(ctx, c)
		if err != nil {
			return err
		}
		var report bytes.Buffer
		err = bd.bundle(ctx, c, filepath.Join(folder, name), o, &report)
		saying.Lock()
		defer saying.Unlock()
		fmt.Fprint(bd.Out, report.String())
		return err
	})
	return cmp.Or(err, bd.ReportFailures(failed))
}

// unsafeFileChars matches characters that are unsafe in a file name.
var unsafeFileChars = regexp.MustCompile(`[^A-Za-z0-9-]+`)

// bundleName returns the default file name. It succeeds even if the node cannot
// report its name.
func (bd bundler) bundleName(ctx context.Context, c *api.Client) (string, error) {
	bounded, cancel := context.WithTimeout(ctx, bundleNameTimeout)
	defer cancel()
	who := "node"
	s, err := c.Status(bounded)
	switch {
	case errors.Is(err, api.ErrNoAgent):
		return "", err
	case ctx.Err() != nil:
		return "", &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted")}
	case err == nil:
		who = unsafeFileChars.ReplaceAllString(s.Cluster+"-"+s.Node, "_")
	}
	return fmt.Sprintf("causeway-%s-%s.tar.gz", who, bd.Now().UTC().Format("20060102T150405Z")), nil
}

// bundle writes the file, and leaves no partial file on failure.
func (bd bundler) bundle(ctx context.Context, c *api.Client, file string, o bundleOptions, report io.Writer) error {
	if err := cli.CheckOverwrite(file, o.force); err != nil {
		return err
	}
	count := &progressWriter{}
	if o.progress {
		count.show = bd.Err
	}
	err := atomicfile.WriteFunc(file, 0o600, func(w io.Writer) error {
		count.w = w
		defer count.end()
		if err := c.BundleWithProfile(ctx, count, o.cpuProfile); err != nil {
			return err
		}
		return cli.CheckOverwrite(file, o.force) // it may have been created meanwhile
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted; the partial bundle was removed")}
	case err != nil && count.w == nil:
		return fmt.Errorf("create the bundle file: %w", err)
	case err != nil:
		return err
	}
	fmt.Fprintf(report, "%s: %s\n", render.Printable(file), render.Size(count.n))
	return nil
}

// progressWriter counts the bytes written, and shows the total as a progress line.
type progressWriter struct {
	w     io.Writer
	show  io.Writer // nil disables the progress line
	n     int64
	shown time.Time
}

func (b *progressWriter) Write(p []byte) (int, error) {
	n, err := b.w.Write(p)
	b.n += int64(n)
	if b.show != nil && time.Since(b.shown) > 100*time.Millisecond {
		b.shown = time.Now()
		fmt.Fprintf(b.show, "\r%s so far\x1b[K", render.Size(b.n))
	}
	return n, err
}

// end erases the progress line.
func (b *progressWriter) end() {
	if !b.shown.IsZero() {
		fmt.Fprint(b.show, "\r\x1b[K")
	}
}
