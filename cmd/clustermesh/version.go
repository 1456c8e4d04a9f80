package main

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/version"

	"github.com/spf13/cobra"
)

func newVersionCommand(e *cli.Env) *cobra.Command {
	format := render.FormatTable
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Print version and build information",
		Example: "  clustermesh version",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if format != render.FormatTable {
				return render.Encode(e.Out, format, currentBuild(), false)
			}
			_, err := fmt.Fprintln(e.Out, versionLine())
			return err
		},
	}
	e.OutputFlag(cmd, &format)
	return cmd
}

// build describes the binary.
type build struct {
	Version  string `json:"version"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	// Commit is empty unless Go recorded it.
	Commit   string `json:"commit,omitempty"`
	Modified bool   `json:"modified,omitempty"`
}

func currentBuild() build {
	b := build{Version: version.Current(), Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}

	info, _ := debug.ReadBuildInfo()
	for _, s := range cmp.Or(info, &debug.BuildInfo{}).Settings {
		switch s.Key {
		case "vcs.revision":
			b.Commit = s.Value
		case "vcs.modified":
			b.Modified = s.Value == "true"
		}
	}
	return b
}

func versionLine() string {
	b := currentBuild()
	line := fmt.Sprintf("clustermesh %s %s %s", b.Version, b.Go, b.Platform)
	if version.IsRelease() {
		return line
	}

	line += " (development build"
	if b.Commit != "" {
		line += fmt.Sprintf(" of commit %.12s", b.Commit)
	}
	if b.Modified {
		line += " with changes"
	}
	return line + ")"
}
