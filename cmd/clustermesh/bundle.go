package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/internal/atomicfile"

	"github.com/spf13/cobra"
)

// bundleNameTimeout bounds the wait for the agent's name, which only makes a nicer file name.
const bundleNameTimeout = 2 * time.Second

type bundleOptions struct {
	force, progress bool
	cpuProfile      time.Duration
}

// bundler writes support bundles.
type bundler struct{ *env }

func newBundleCommand(e *env) *cobra.Command {
	var file string
	var all bool
	var o bundleOptions
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Collect a support bundle for a bug report",
		Long: `Write the node's state, tables, BPF maps, policies, recent failed flows, logs and metrics,
and the agent's heap and CPU profiles, to a gzipped tar file. The bundle contains names,
IP addresses and the paths of failed requests, but no keys, tokens or header values.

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
			if file == "-" && e.terminal {
				return usageError("refusing to write a compressed archive to the terminal: pipe the output, or pass a file name to --output")
			}
			if o.cpuProfile < 0 || o.cpuProfile > api.MaxCPUProfile {
				return usageError("--cpu-profile %v: want 0s to %v", o.cpuProfile, api.MaxCPUProfile)
			}
			c, err := e.client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if all {
				return bundler{e}.bundleAll(cmd, c, file, o)
			}
			if file == "-" {
				return c.BundleWithProfile(cmd.Context(), e.out, o.cpuProfile)
			}
			if file == "" {
				if file, err = (bundler{e}).bundleName(cmd.Context(), c); err != nil {
					return err
				}
			}
			o.progress = e.terminalErr
			return bundler{e}.bundle(cmd.Context(), c, file, o, e.out)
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
		return usageError("--all-nodes writes several files: specify a directory with --output")
	}
	if folder != "" {
		if err := os.MkdirAll(folder, 0o700); err != nil {
			return fmt.Errorf("create the bundle directory: %w", err)
		}
	}
	var saying sync.Mutex
	failed, err := bd.onEachNode(cmd, c, func(ctx context.Context, _ string, c *api.Client) error {
		name, err := bd.bundleName(ctx, c)
		if err != nil {
			return err
		}
		var report bytes.Buffer
		err = bd.bundle(ctx, c, filepath.Join(folder, name), o, &report)
		saying.Lock()
		defer saying.Unlock()
		fmt.Fprint(bd.out, report.String())
		return err
	})
	return cmp.Or(err, bd.sayFailed(failed))
}

// unfit matches what does not belong into a file's name.
var unfit = regexp.MustCompile(`[^A-Za-z0-9-]+`)

// bundleName returns the name of the file if none is given. A node that is too ill to say who it is gets a bundle too.
func (bd bundler) bundleName(ctx context.Context, c *api.Client) (string, error) {
	bounded, cancel := context.WithTimeout(ctx, bundleNameTimeout)
	defer cancel()
	who := "node"
	s, err := c.Status(bounded)
	switch {
	case errors.Is(err, api.ErrNoAgent):
		return "", err
	case ctx.Err() != nil:
		return "", &exitError{exitInterrupted, errors.New("interrupted")}
	case err == nil:
		who = unfit.ReplaceAllString(s.Cluster+"-"+s.Node, "_")
	}
	return fmt.Sprintf("causeway-%s-%s.tar.gz", who, bd.now().UTC().Format("20060102T150405Z")), nil
}

// bundle writes the file, or leaves none and nothing of it.
func (bd bundler) bundle(ctx context.Context, c *api.Client, file string, o bundleOptions, report io.Writer) error {
	if err := mayWrite(file, o.force); err != nil {
		return err
	}
	count := &byteCount{}
	if o.progress {
		count.show = bd.err
	}
	err := atomicfile.WriteFunc(file, 0o600, func(w io.Writer) error {
		count.w = w
		defer count.end()
		if err := c.BundleWithProfile(ctx, count, o.cpuProfile); err != nil {
			return err
		}
		return mayWrite(file, o.force) // it may have been created meanwhile
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return &exitError{exitInterrupted, errors.New("interrupted; the partial bundle was removed")}
	case err != nil && count.w == nil:
		return fmt.Errorf("create the bundle file: %w", err)
	case err != nil:
		return err
	}
	fmt.Fprintf(report, "%s: %s\n", printable(file), size(count.n))
	return nil
}

// mayWrite refuses a file that exists without force, and in any case what is no file.
func mayWrite(file string, force bool) error {
	there, err := os.Lstat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("check the bundle file: %w", err)
	case !there.Mode().IsRegular():
		return fmt.Errorf("%s exists and is not a regular file: choose another name", file)
	case !force:
		return fmt.Errorf("%s already exists: choose another name with --output, or overwrite it with --force", file)
	}
	return nil
}

// byteCount counts what is written, and shows it in place while it grows.
type byteCount struct {
	w     io.Writer
	show  io.Writer // nil: nowhere
	n     int64
	shown time.Time
}

func (b *byteCount) Write(p []byte) (int, error) {
	n, err := b.w.Write(p)
	b.n += int64(n)
	if b.show != nil && time.Since(b.shown) > 100*time.Millisecond {
		b.shown = time.Now()
		fmt.Fprintf(b.show, "\r%s so far\x1b[K", size(b.n))
	}
	return n, err
}

// end takes the count off the terminal.
func (b *byteCount) end() {
	if !b.shown.IsZero() {
		fmt.Fprint(b.show, "\r\x1b[K")
	}
}

// size is a number of bytes for people.
func size(n int64) string {
	switch {
	case n < 10<<10:
		return fmt.Sprintf("%d bytes", n)
	case n < 10<<20:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d MiB", n>>20)
}
