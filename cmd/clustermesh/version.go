package main

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/version"

	"github.com/spf13/cobra"
)

func newVersionCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Print version and build information",
		Example: "  clustermesh version",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			_, err := fmt.Fprintln(e.Out, versionLine())
			return err
		},
	}
}

func versionLine() string {
	line := fmt.Sprintf("clustermesh %s %s %s/%s", version.Current(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
	if version.IsRelease() {
		return line
	}
	return line + " (development build" + commitSuffix() + ")"
}

// commitSuffix names the commit that the binary was built from, if Go recorded it.
func commitSuffix() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	commit := ""
	dirty := ""
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			commit = fmt.Sprintf(" of commit %.12s", s.Value)
		case s.Key == "vcs.modified" && s.Value == "true":
			dirty = " with changes"
		}
	}
	return commit + dirty
}
