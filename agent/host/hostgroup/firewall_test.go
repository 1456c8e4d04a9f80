package hostgroup

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// fakeFirewallCmd keeps each list of rules in a file. Like the real command, it lists rich rules
// with quotes, and succeeds when it adds a rule that exists or removes one that does not.
const fakeFirewallCmd = `#!/bin/sh
cd "$FIREWALL_RULES"
zone=${1#--zone=} config=runtime
shift
if [ "$1" = --permanent ]; then config=permanent; shift; fi
case $1 in *interface*) file=$zone.$config.interfaces ;; *) file=$zone.$config.rules ;; esac
touch $file
for option; do
	value=${option#*=}
	case $option in
	--list-interfaces) paste -sd ' ' $file ;;
	--list-rich-rules) sed -E 's/=([^ ]+)/="\1"/g' $file ;;
	--add-*)
		grep -qxF "$value" $file || echo "$value" >>$file
		if [ -n "$FIREWALL_FAILS" ] && [ $file = "$FIREWALL_FAILS" ]; then exit 1; fi ;;
	--remove-*) grep -vxF "$value" $file >next; mv next $file ;;
	esac
done
`

// fakeUFW, like the real command, replaces a rule that differs only in its action or comment.
const fakeUFW = `#!/bin/sh
cd "$FIREWALL_RULES"
touch ufw
if [ "$1" = show ]; then
	echo "Added user rules (see 'ufw status' for running firewall):"
	exec cat ufw
fi
if [ "$1" = delete ]; then delete=true; shift; fi
if [ "$2" = proto ]; then match="from $5 to any port $9 proto $3"; else match="in on $4"; fi
if grep -qF "$match" ufw; then echo "Rule updated"; else echo "Rule added"; fi
grep -vF "$match" ufw >next
mv next ufw
[ -n "$delete" ] || echo "ufw allow $match comment 'causeway'" >>ufw
`

// fakeFirewall is the directory in which the fake commands keep their rules.
type fakeFirewall struct {
	*testing.T
	dir string
}

func newFakeFirewall(t *testing.T, rules map[string]string) fakeFirewall {
	f := fakeFirewall{t, t.TempDir()}
	bin := t.TempDir()
	f.must(os.WriteFile(filepath.Join(bin, "firewall-cmd"), []byte(fakeFirewallCmd), 0o700))
	f.must(os.WriteFile(filepath.Join(bin, "ufw"), []byte(fakeUFW), 0o700))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("FIREWALL_RULES", f.dir)

	for name, text := range rules {
		f.must(os.WriteFile(filepath.Join(f.dir, name), []byte(text), 0o600))
	}
	return f
}

func (f fakeFirewall) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// rules returns the lists that are not empty.
func (f fakeFirewall) rules() map[string]string {
	entries, err := os.ReadDir(f.dir)
	f.must(err)

	all := map[string]string{}
	for _, e := range entries {
		text, err := os.ReadFile(filepath.Join(f.dir, e.Name()))
		f.must(err)
		if len(text) > 0 {
			all[e.Name()] = string(text)
		}
	}
	return all
}

func (f fakeFirewall) join(r *record, firewall string) error {
	open := map[string][]uint16{"tcp": {7958}, "udp": {4789}}
	var changes []firewallChange
	var err error
	if firewall == "ufw" {
		changes, err = r.ufwChanges(f.Context(), open)
	} else {
		changes, err = r.firewalldChanges(f.Context(), open, []string{"public"})
	}
	f.must(err)
	return r.changeFirewall(f.Context(), changes, func() error { return nil })
}

func (f fakeFirewall) leave(r *record, want map[string]string) {
	f.Helper()
	r.closeFirewall(f.Context(), Printer{Progress: f.Errorf, Warning: f.Errorf})
	if got := f.rules(); !maps.Equal(got, want) {
		f.Errorf("after leave, the rules are %q, want %q", got, want)
	}
}

const vxlanRule = "rule family=ipv4 source address=10.0.0.0/8 port port=4789 protocol=udp accept\n"

func TestLeaveKeepsTheAdministratorsRules(t *testing.T) {
	both := map[string]string{"public.runtime.rules": vxlanRule, "public.permanent.rules": vxlanRule}
	interfaces := map[string]string{"trusted.runtime.interfaces": "eth1\ncw+\n", "trusted.permanent.interfaces": "cw+\n"}
	for name, c := range map[string]struct{ before, after map[string]string }{
		"firewalld without rules":   {},
		"firewalld with a rule":     {both, both},
		"firewalld with interfaces": {interfaces, interfaces},
		"firewalld with a runtime rule": {
			map[string]string{"public.runtime.rules": vxlanRule}, map[string]string{"public.runtime.rules": vxlanRule},
		},
		// A reload before leave would make the runtime rule the administrator's.
		"firewalld with a permanent rule": {map[string]string{"public.permanent.rules": vxlanRule}, both},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFakeFirewall(t, c.before)
			r := new(record)
			f.must(f.join(r, "firewalld"))
			for _, config := range []string{"runtime", "permanent"} {
				rules := f.rules()
				if strings.Count(rules["public."+config+".rules"], "\n") != 2*len(trustedSources) ||
					!strings.Contains(rules["trusted."+config+".interfaces"], podLinks) {
					t.Errorf("after join, the %s rules are incomplete: %q", config, rules)
				}
			}

			recorded := len(r.Undo)
			f.must(f.join(r, "firewalld"))
			if len(r.Undo) != recorded {
				t.Errorf("a repeated join has recorded %q", r.Undo[recorded:])
			}
			f.leave(r, c.after)
		})
	}
}

func TestJoinAndLeaveKeepTheAdministratorsUFWRules(t *testing.T) {
	for _, rule := range []string{
		"ufw allow in on cw+",
		"ufw allow from 10.0.0.0/8 to any port 4789 proto udp comment 'for the old overlay'",
		"ufw deny log from 10.0.0.0/8 to any port 4789 proto udp",
	} {
		t.Run(rule, func(t *testing.T) {
			before := map[string]string{"ufw": rule + "\n"}
			f := newFakeFirewall(t, before)
			r := new(record)
			for range 2 {
				f.must(f.join(r, "ufw"))
				if rules := f.rules()["ufw"]; strings.Count(rules, "'causeway'") != 2*len(trustedSources) {
					t.Errorf("after join, the rules are\n%s", rules)
				}
			}
			f.leave(r, before)
		})
	}
}

// 0.6.0 has recorded all rules of a list in one command, and the runtime ones first.
func TestRecordOfThePreviousReleaseClosesTheFirewall(t *testing.T) {
	f := newFakeFirewall(t, map[string]string{"trusted.runtime.interfaces": "cw+\n", "trusted.permanent.interfaces": "cw+\n"})
	r := &record{Undo: [][]string{
		{"firewall-cmd", "--zone=trusted", "--remove-interface=cw+"},
		{"firewall-cmd", "--zone=trusted", "--permanent", "--remove-interface=cw+"},
	}}

	f.must(f.join(r, "firewalld"))
	if slices.ContainsFunc(r.Undo[2:], func(undo []string) bool { return undo[1] == "--zone=trusted" }) {
		t.Errorf("the interface is recorded again: %q", r.Undo)
	}
	f.leave(r, nil)
}

func TestFailedFirewallChangeIsRepeatedAndUndone(t *testing.T) {
	f := newFakeFirewall(t, nil)
	r := new(record)
	t.Setenv("FIREWALL_FAILS", "public.runtime.rules")
	if f.join(r, "firewalld") == nil {
		t.Fatal("the failure is not reported")
	}

	t.Setenv("FIREWALL_FAILS", "")
	f.must(f.join(r, "firewalld"))
	if rules := f.rules()["public.runtime.rules"]; strings.Count(rules, "\n") != 2*len(trustedSources) {
		t.Errorf("after the second join, the rules are\n%s", rules)
	}
	f.leave(r, nil)
}

func TestLeaveKeepsLostAndFound(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"lost+found", "peers"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	err := removeContents(dir)
	if left, _ := os.ReadDir(dir); err != nil || len(left) != 1 || left[0].Name() != "lost+found" {
		t.Errorf("%v remain: %v", left, err)
	}
}
