package main

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
)

// program is the path of a release's binary.
type program string

// run returns a command's standard output, even if the command fails.
func (p program) run(ctx context.Context, input string, args ...string) ([]byte, error) {
	var problems bytes.Buffer
	cmd := exec.CommandContext(ctx, string(p), args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &problems

	out, err := cmd.Output()
	if err != nil {
		return out, fmt.Errorf("clustermesh %s: %w\n%s%s", strings.Join(args, " "), err, out, &problems)
	}
	return out, nil
}

// help returns a command's complete help, or "" if the release lacks the command.
func (p program) help(ctx context.Context, command string) string {
	// An unknown command fails, or prints the help of its parent.
	text, _ := p.run(ctx, "", strings.Fields(command+" --help")...)
	if bytes.Contains(text, []byte("--help-all")) {
		text, _ = p.run(ctx, "", strings.Fields(command+" --help-all")...)
	}
	if !bytes.Contains(text, []byte("\n  clustermesh "+command+" ")) {
		return ""
	}
	return string(text)
}

// offered returns those of the flags, each --NAME or --NAME=VALUE, that a command has.
func (p program) offered(ctx context.Context, command string, flags ...string) []string {
	help := p.help(ctx, command)

	var known []string
	for _, flag := range flags {
		name, _, _ := strings.Cut(flag, "=")
		if regexp.MustCompile(`(?m)^ {2,6}(-\w, )?` + name + `\s`).MatchString(help) {
			known = append(known, flag)
		}
	}
	return known
}
