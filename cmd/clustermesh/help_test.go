package main

import (
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"

	"github.com/spf13/cobra"
)

func helpOutput(t *testing.T, command string) string {
	t.Helper()
	var out strings.Builder
	args := append(strings.Fields(command)[1:], "--help")
	if slices.Contains([]string{"clustermesh", "clustermesh install", "clustermesh upgrade"}, command) {
		args[len(args)-1] = "--help-all"
	}
	if code := run(t.Context(), clitest.NewEnv(&out, io.Discard, nil), args); code != cli.ExitOK {
		t.Fatalf("%s --help: exit code %d", command, code)
	}
	return out.String()
}

// pflag uses the first backquoted word of a description as the placeholder,
// so a stray pair of backquotes produces "--kills many".
func TestHelpWidthAndPlaceholders(t *testing.T) {
	flagLine := regexp.MustCompile(`^  (?:-\w,|   ) --[\w-]+ (\S+)  `)
	placeholder := regexp.MustCompile(`^(?:[^a-z]+|\S+\|\S+|u?int\d*s?|float|duration(?:\[=\w+\])?)$`)
	root, _ := newRootCommand(clitest.NewEnv(io.Discard, io.Discard, nil))
	flags := 0
	eachCommand(root, func(c *cobra.Command) {
		for line := range strings.SplitSeq(helpOutput(t, c.CommandPath()), "\n") {
			if n := utf8.RuneCountInString(line); n > helpWidth {
				t.Errorf("%s: line of %d columns: %s", c.CommandPath(), n, line)
			}
			if m := flagLine.FindStringSubmatch(line); m != nil {
				flags++
				if !placeholder.MatchString(m[1]) {
					t.Errorf("%s: placeholder is not upper case, a list of choices or a numeric type: %s", c.CommandPath(), line)
				}
			}
		}
	})
	if flags < 100 {
		t.Errorf("found only %d flags", flags)
	}
}

func TestHelpShowsOnlyApplicableGlobalFlags(t *testing.T) {
	for command, want := range map[string]bool{
		"status": true, "bpf lb list": true, "token create": true, "kvstore backup": true,
		"install": false, "agent": false, "kvstore init": false, "testbed up": false, "certs authority": false,
	} {
		if got := strings.Contains(helpOutput(t, "clustermesh "+command), "--socket PATH"); got != want {
			t.Errorf("%s: lists --socket: %v, want %v", command, got, want)
		}
	}
	if !strings.Contains(helpOutput(t, "clustermesh testbed up"), "--dir DIR") {
		t.Error("testbed up does not list the --dir flag that it inherits from testbed")
	}
}

func TestHelpAllShowsWhatHelpOmits(t *testing.T) {
	for command, omitted := range map[string]string{
		"": "\n  prepare-node ", "install": "--vxlan-port", "upgrade": "--vxlan-port",
	} {
		short := runCLI(t, nil, strings.Fields(command+" --help")...).out
		if strings.Contains(short, omitted) || !strings.Contains(short, "--help-all") {
			t.Errorf("%s --help should point to --help-all instead of listing %q:\n%s", command, omitted, short)
		}
		if all := runCLI(t, nil, strings.Fields(command+" --help-all")...); all.code != cli.ExitOK || !strings.Contains(all.out, omitted) {
			t.Errorf("%s --help-all lacks %q: %+v", command, omitted, all)
		}
	}
}

func TestFirstHelpScreensFitATerminal(t *testing.T) {
	for _, args := range [][]string{{"--help"}, {"install", "--help"}} {
		for line := range strings.SplitSeq(at80Columns(t, args...).out, "\n") {
			if utf8.RuneCountInString(line) > 80 {
				t.Errorf("%s: too wide: %s", args, line)
			}
		}
	}
}
