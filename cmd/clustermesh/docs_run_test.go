package main

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"

	"github.com/spf13/cobra"
	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/syntax"
)

// markedSteps matches a task of the manual. testbed/internal/transcript, which this
// package cannot import, explains and checks the marks.
var markedSteps = regexp.MustCompile(`(?ms)^<!-- Steps: .*?^<!-- End of steps\. -->$`)

// TestIntroductoryCommandsPassTheirChecks runs the command lines of the README, the
// tutorial, the marked steps and the help, and fails for a usage error. Many checks
// are in the commands themselves, where parsing does not reach them.
func TestIntroductoryCommandsPassTheirChecks(t *testing.T) {
	scripts := map[string]string{}
	for page, text := range pages(t) {
		if page != "README.md" && page != "docs/use/tutorial.md" {
			text = strings.Join(markedSteps.FindAllString(text, -1), "\n")
		}
		scripts[page] = typedLines(text)
	}
	root, _ := newRootCommand(clitest.NewEnv(io.Discard, io.Discard, nil))
	eachCommand(root, func(c *cobra.Command) { scripts[c.CommandPath()+" --help"] = c.Example })

	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	t.Setenv("KUBECONFIG", writeKubeconfig(t, server.URL))
	t.Chdir(t.TempDir())
	agent := clitest.NewFakeAgent(t, nil)

	ran := 0
	for where, script := range scripts {
		for _, args := range commandsIn(t, where, script) {
			cmd, err := parseCommandLine(args)
			if err != nil {
				t.Errorf("%s: clustermesh %s: %v", where, strings.Join(args, " "), err)
				continue
			}
			if changesThisMachine(cmd) {
				continue
			}

			ran++
			if got := runInterrupted(t, agent, cmd, args); got.code == cli.ExitUsage {
				t.Errorf("%s: clustermesh %s: %s", where, strings.Join(args, " "), got.err)
			}
		}
	}
	if ran < 300 {
		t.Errorf("ran only %d commands", ran)
	}
}

// typedLines returns a page's code, without the output that follows a prompt.
func typedLines(page string) string {
	blocks := indented.FindAllString(continued.ReplaceAllString(fenced.ReplaceAllString(page, ""), " "), -1)
	for _, m := range fenced.FindAllStringSubmatch(page, -1) {
		blocks = append(blocks, continued.ReplaceAllString(m[1], " "))
	}

	var typed []string
	for _, block := range blocks {
		hasPrompts := strings.HasPrefix(strings.TrimSpace(block), "$ ")
		for line := range strings.Lines(block) {
			if line, prompted := strings.CutPrefix(strings.TrimSpace(line), "$ "); prompted || !hasPrompts {
				typed = append(typed, line)
			}
		}
	}
	return strings.Join(typed, "\n")
}

// commandsIn returns the arguments of each clustermesh command in a script, also
// in a pipe, a loop, or after sudo, ssh or "--".
func commandsIn(t *testing.T, where, script string) (commands [][]string) {
	variables := expand.ListEnviron("IMAGE=registry.example.com/causeway/clustermesh:v1", "c=east")
	substitute := func(w io.Writer, _ *syntax.CmdSubst) error {
		_, err := io.WriteString(w, "east")
		return err
	}
	script = strings.ReplaceAll(continued.ReplaceAllString(script, " "), " TOKEN", " "+clitest.TokenSecret)

	for line := range strings.Lines(script) {
		file, err := syntax.NewParser().Parse(strings.NewReader(line), where)
		if err != nil {
			if commandLine.MatchString(line) {
				t.Errorf("%s: %v", line, err)
			}
			continue
		}

		syntax.Walk(file, func(node syntax.Node) bool {
			call, isCall := node.(*syntax.CallExpr)
			if !isCall {
				return true
			}
			words, _ := expand.Fields(&expand.Config{Env: variables, CmdSubst: substitute}, call.Args...)
			for i, word := range words {
				if word == "clustermesh" && (i == 0 || words[i-1] == "--" || words[0] == "sudo" || words[0] == "ssh") {
					commands = append(commands, words[i+1:])
				}
			}
			return true
		})
	}
	return commands
}

// changesThisMachine reports whether a command starts a server or changes the host
// without a cluster, so that it can only be parsed.
func changesThisMachine(cmd *cobra.Command) bool {
	name := commandName(cmd)
	top, _, _ := cmd.Root().Find(strings.Fields(name)[:1])
	if top.Name() == "testbed" { // The others need a running test-bed.
		return slices.Contains([]string{"up", "down", "failover", "scale", "scenario", "serve", "load", "build"}, cmd.Name())
	}
	return !slices.Contains([]string{"install", "join", "ask"}, top.GroupID) && name != "kvstore backup"
}

// runInterrupted runs a command line whose context has ended, so that it stops at
// its first request. The checks of the arguments come before that.
func runInterrupted(t *testing.T, agent *clitest.FakeAgent, cmd *cobra.Command, args []string) result {
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, map[string]string{api.SocketEnv: agent.Socket})
	e.In = strings.NewReader(clitest.TokenSecret + "\n")
	e.Testbed = anyNode(agent.Socket)
	e.CurrentContext = func(string) string { return "east" }
	e.Connect = func(string) *api.Client { return api.NewClient(agent.Socket) }
	e.InCluster = func(*cobra.Command, string, string) (*api.Client, error) { return api.NewClient(agent.Socket), nil }

	if strings.HasPrefix(commandName(cmd), "testbed ") { // A developer's own test-bed must not be affected.
		args = slices.Concat(args[:1], []string{"--dir", filepath.Join(t.TempDir(), "none")}, args[1:])
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	code := run(ctx, e, args)
	return result{code, out.String(), errs.String()}
}

// anyNode is a test-bed in which every node has the same socket.
type anyNode string

func (n anyNode) SocketOf(string, string) (string, error) { return string(n), nil }
func (anyNode) SocketHere() (string, bool)                { return "", false }
func (anyNode) Nodes(string) []string                     { return nil }
