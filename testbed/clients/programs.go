package main

import (
	"embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

//go:embed programs
var sources embed.FS

// python is Debian's, which has the libraries of its packages.
const python = "/usr/bin/python3"

// need is a required program and its Debian package.
type need struct {
	command []string // fails if it is missing
	debian  string
}

var (
	needCurl     = need{[]string{"curl", "--version"}, "curl"}
	needNode     = need{[]string{"node", "--version"}, "nodejs"}
	needPython   = need{[]string{python, "--version"}, "python3"}
	needRequests = need{[]string{python, "-c", "import requests"}, "python3-requests"}
	needJava     = need{[]string{"javac", "--version"}, "default-jdk-headless"}
	needNginx    = need{[]string{"nginx", "-v"}, "nginx-light"}
)

// program describes how to start a client or server. Without a command, it is
// built into this package.
type program struct {
	command []string
	needs   []need
}

var clients = map[string]program{
	"go": {}, "go-h2": {}, "x-h2": {}, "grpc-go": {}, "raw": {},
	"curl": {nil, []need{needCurl}}, "curl-h2": {nil, []need{needCurl}},
	"fetch":       {[]string{"node", "client.mjs"}, []need{needNode}},
	"node":        {[]string{"node", "client.mjs"}, []need{needNode}},
	"node-h2":     {[]string{"node", "client.mjs"}, []need{needNode}},
	"http.client": {[]string{python, "client.py"}, []need{needPython}},
	"requests":    {[]string{python, "client.py"}, []need{needPython, needRequests}},
	"java":        {[]string{"java", "-XX:TieredStopAtLevel=1", "Client"}, []need{needJava}},
	"java-1.1":    {[]string{"java", "-XX:TieredStopAtLevel=1", "Client"}, []need{needJava}},
	"nginx":       {nil, []need{needNginx}},
	"nginx-1.1":   {nil, []need{needNginx}},
}

var servers = map[string]program{
	"go": {}, "grpc-go": {}, "odd": {}, "none": {},
	"http":     {[]string{"node", "server.mjs"}, []need{needNode}},
	"http2":    {[]string{"node", "server.mjs"}, []need{needNode}},
	"python":   {[]string{python, "server.py"}, []need{needPython}},
	"nginx":    {nil, []need{needNginx}},
	"nginx-h2": {nil, []need{needNginx}},
}

// arguments returns a program's command line; role is "ask" or "serve".
func (p program) arguments(role, kind string, words ...string) []string {
	if p.command == nil {
		return slices.Concat([]string{os.Args[0], role, kind}, words)
	}
	return slices.Concat(p.command, []string{kind}, words)
}

// missing returns the Debian packages that a line needs and the machine lacks.
func (l line) missing() (packages []string) {
	for _, n := range slices.Concat(clients[l.client].needs, servers[l.serverKind()].needs) {
		if exec.Command(n.command[0], n.command[1:]...).Run() != nil {
			packages = append(packages, n.debian)
		}
	}
	return packages
}

// unpack writes the programs' sources to dir, and compiles them if necessary.
func unpack(dir string) error {
	if err := os.CopyFS(dir, sources); err != nil {
		return err
	}
	if _, err := exec.LookPath("javac"); err != nil {
		return nil // lines that need it are left out
	}
	compile := exec.Command("javac", "Client.java")
	compile.Dir = filepath.Join(dir, "programs")
	if said, err := compile.CombinedOutput(); err != nil {
		return fmt.Errorf("javac: %w\n%s", err, said)
	}
	return nil
}
