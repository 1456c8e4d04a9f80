package main

import (
	"bytes"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
)

// at80Columns runs a command on a terminal without colors.
func at80Columns(t *testing.T, args ...string) result {
	t.Helper()
	var out, errs bytes.Buffer
	e := clitest.NewEnv(&out, &errs, map[string]string{"NO_COLOR": "1"})
	e.Terminal = true
	e.Width = func() int { return 80 }
	code := run(t.Context(), e, args)
	return result{code, out.String(), errs.String()}
}

func TestUsageErrorsShowTheLikelyCommand(t *testing.T) {
	for line, want := range map[string]string{
		"connect east west":                 "connect --context east --to west",
		"connect east west --introduce":     "connect --context east --to west --introduce",
		"drain east":                        "drain --cluster east --context east",
		"drain east/node1 --undo":           "drain --node east/node1 --undo",
		"drain node2 --context east":        "drain --node node2 --context east",
		"migrate check values.yaml":         "migrate check -f values.yaml",
		"policy apply a.yaml":               "policy apply -f a.yaml",
		"status east":                       "status --context east",
		"install east":                      "install --context east",
		"stauts --context east":             "status --context east",
		"--context east stauts":             "status --context east",
		"get nodes":                         "nodes",
		"clustermesh status":                "status",
		"check":                             "troubleshoot",
		"service shop":                      "service list shop",
		"connect --context east --too west": "connect --context east --to west",
		"node lsit":                         "node list",
		"status --contxt=east":              "status --context=east",
		"install --kube-context east":       "install --context east",
		"observe --verdcit dropped":         "observe --verdict dropped",
		"service describe shop":             "service list shop",
		"flows --follow":                    "observe --follow",
		"disconnect":                        "disconnect west",
		"service delete":                    "service delete default/shop --node east/node1",
		"status --no-such-flag-at-all east": "status --context east",
	} {
		got := runCLI(t, nil, strings.Fields(line)...)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, "\n  clustermesh "+want+"\n") {
			t.Errorf("%s: got code %d and\n%swant %s", line, got.code, got.err, want)
		}
		if _, err := parseCommandLine(strings.Fields(want)); err != nil {
			t.Errorf("the suggestion %s is invalid: %v", want, err)
		}
	}
}

func TestRemovedOptionsNameTheUpgradeStep(t *testing.T) {
	for _, line := range []string{
		"upgrade --masquerade-peers=false", "install --set masqueradePeers=true", "connect --context east --to west --isolated",
	} {
		got := runCLI(t, nil, strings.Fields(line)...)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, "was removed in 0.7.0") {
			t.Errorf("%s: got code %d and\n%s", line, got.code, got.err)
		}
	}
}

func TestSuggestionsHideTokens(t *testing.T) {
	got := runCLI(t, nil, "conect", clitest.TokenSecret)
	if !strings.Contains(got.err, "clustermesh connect") || strings.Contains(got.err, clitest.TokenSecret) {
		t.Errorf("got %+v", got)
	}
}

func TestAliases(t *testing.T) {
	for line, want := range map[string]string{
		"sysdump": "bundle", "nodes": "node list", "--context east svc -n shop": "service list", "node ls": "node list",
		"nodes revoke node3": "node revoke", "members list": "members", "certs list": "certs show", "policies": "policy status",
		"connect --context east --destination-context west": "connect", "peers set-pod-ips west real --to west": "peers set-pod-ips",
	} {
		if cmd, err := parseCommandLine(strings.Fields(line)); err != nil || commandName(cmd) != want {
			t.Errorf("%s is not %s: %v", line, want, err)
		}
	}
}

func TestFlagsCompleteTheirValues(t *testing.T) {
	kubeconfig := writeKubeconfig(t, "https://east.example.com")
	for line, want := range map[string]string{
		"connect --kubeconfig " + kubeconfig + " --to":      "east\nwest\n:4\n",
		"install --kubeconfig " + kubeconfig + " --context": "east\nwest\n:4\n",
		"install --mode":         "cni\nchained\n:4\n",
		"install --transit":      "loadbalancer\nnodeport\noff\n:4\n",
		"install --policy-mode":  "default\nalways\nnever\n:4\n",
		"install --cluster-name": ":4\n",
		"observe --verdict":      "forwarded\ndropped\naudited\nredirected\n:4\n",
		"status":                 ":4\n",
		"service apply -f":       ":0\n",
		"status --socket":        ":0\n",
		"kvstore backup":         ":0\n",
	} {
		if got := runCLI(t, nil, strings.Split("__complete "+line+" ", " ")...); got.out != want {
			t.Errorf("%s: got %q, want %q", line, got.out, want)
		}
	}
}
