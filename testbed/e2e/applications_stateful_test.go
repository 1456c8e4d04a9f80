package e2e

import (
	"fmt"
	"strings"
)

const statefulTask = "stateful"

// inMember runs a script in CLUSTER/POD of the examples' namespace.
func (a appsBed) inMember(member, script string) (string, error) {
	cluster, pod, _ := strings.Cut(member, "/")
	return a.try("", "--context", cluster, "-n", "data", "exec", pod, "--", "timeout", "30", "sh", "-c", script)
}

// prints returns nil if a script's output or error has all of the texts.
func (a appsBed) prints(member, script string, texts ...string) error {
	out, err := a.inMember(member, script)
	for _, text := range texts {
		if !strings.Contains(fmt.Sprintln(out, err), text) {
			return fmt.Errorf("%s: %s: want %q, got (error: %v):\n%s", member, script, text, err, out)
		}
	}
	return nil
}

func (a appsBed) awaitPrints(member, script string, texts ...string) {
	a.Helper()
	a.await("timed out", func() error { return a.prints(member, script, texts...) })
}

func (a appsBed) memberIP(member string) string {
	a.Helper()
	cluster, pod, _ := strings.Cut(member, "/")
	return a.kubectl("--context", cluster, "-n", "data", "get", "pod", pod, "-o", "jsonpath={.status.podIP}")
}

// memberName returns the DNS name of CLUSTER/SERVICE-ORDINAL.
func memberName(member string) string {
	cluster, pod, _ := strings.Cut(member, "/")
	service, _, _ := strings.Cut(pod, "-")
	return pod + "." + cluster + "." + service + ".data.svc.clusterset.local"
}

func redisExample() application {
	members := []string{"east/redis-0", "east/redis-1", "west/redis-0", "west/redis-1"}
	// One key from each quarter of the slots, so that every node has one.
	forEachKey := func(command string) string {
		return `for key in a b c d a; do echo "` + command + `"; done | redis-cli -c`
	}
	serves := func(value string) func(appsBed) {
		return func(a appsBed) {
			var redirects []string
			for _, member := range members {
				a.awaitPrints(member, "redis-cli cluster info", "cluster_slots_ok:16384", "cluster_state:ok")
				redirects = append(redirects, "located at "+a.memberIP(member)+":6379")
			}
			a.awaitPrints("east/redis-0", forEachKey("set $key $key-"+value), redirects...)
			a.noError(a.prints("west/redis-0", forEachKey("get $key"),
				append(redirects, "a-"+value, "b-"+value, "c-"+value, "d-"+value)...))
		}
	}
	return application{"Redis", appPhases{
		"is deployed": func(a appsBed) { a.noError(a.follow(statefulTask, "examples/stateful/redis.yaml")) },
		"works": func(a appsBed) {
			for _, member := range members {
				a.awaitPrints("east/redis-0", "redis-cli -h "+memberName(member)+" ping", "PONG")
			}
			a.noError(a.follow(statefulTask, "--cluster create"))
			serves("first")(a)
		},
		"in a partition": func(a appsBed) {
			for _, member := range members {
				a.awaitPrints(member, "redis-cli cluster info", "cluster_state:fail")
			}
		},
		"recovers":       serves("healed"),
		"with a new pod": serves("replaced"),
	}}
}

func etcdExample() application {
	const east, west = "east/etcd-0", "west/etcd-0"
	hasQuorum := func(value string) func(appsBed) {
		return func(a appsBed) {
			a.await("a quorum", func() error { return a.follow(statefulTask, "etcdctl put") })
			a.awaitPrints(west, "etcdctl put from-west "+value, "OK")
			a.awaitPrints(east, "etcdctl get from-west", value)
			a.awaitPrints("east/etcd-1", "etcdctl get from-west", value)
		}
	}
	return application{"etcd", appPhases{
		"is deployed": func(a appsBed) {
			a.noError(a.follow(statefulTask, "examples/stateful/etcd-certs.sh", "examples/stateful/etcd.yaml"))
		},
		"works": hasQuorum("first"),
		"in a partition": func(a appsBed) {
			a.awaitPrints(east, "etcdctl put from-east partitioned", "OK")
			a.noError(a.prints(west, "etcdctl put minority value", "deadline exceeded"))
			for from, to := range map[string]string{east: west, west: east} {
				ip := a.memberIP(to)
				a.noError(a.prints(from, "dig +short "+memberName(to)+"; dig +short -x "+ip, ip, memberName(to)))
			}
		},
		"recovers": func(a appsBed) {
			hasQuorum("healed")(a)
			a.noError(a.prints(west, "etcdctl get --consistency s from-east", "partitioned"))
		},
		"with a new pod": hasQuorum("replaced"),
	}}
}

func postgresExample() application {
	const primary, standby = "east/postgres-0", "west/postgres-0"
	sql := func(statement string) string { return fmt.Sprintf("psql -Atc %q", statement) }
	insert := func(a appsBed, value string) {
		a.noError(a.prints(primary, sql("INSERT INTO notes VALUES ('"+value+"')"), "INSERT 0 1"))
	}
	replicates := func(a appsBed, value string) {
		a.awaitPrints(standby, sql("TABLE notes"), value)
		a.await("streaming", func() error { return a.follow(statefulTask, "pg_stat_replication") })
	}
	serial := func(a appsBed) string {
		out, err := a.inMember(primary,
			"openssl s_client -starttls postgres -connect 127.0.0.1:5432 </dev/null | openssl x509 -noout -serial")
		a.noError(err)
		return out
	}
	var firstSerial string
	return application{"PostgreSQL", appPhases{
		"is deployed": func(a appsBed) { a.noError(a.follow(statefulTask, "examples/stateful/postgres.yaml")) },
		"works": func(a appsBed) {
			a.awaitPrints(primary, sql("CREATE TABLE IF NOT EXISTS notes (note text)"), "CREATE TABLE")
			insert(a, "first")
			replicates(a, "first")
			firstSerial = serial(a)
			anonymous := "psql 'host=" + memberName(primary) + " user=replicator replication=true sslmode=require'"
			a.noError(a.prints(standby, anonymous, "requires a valid client certificate"))
		},
		"in a partition": func(a appsBed) {
			insert(a, "partitioned")
			// Recovery then needs a new handshake, with a renewed certificate.
			a.awaitPrints(primary, sql("SELECT 'standbys', count(*) FROM pg_stat_replication"), "standbys|0")
			a.await("the certificate's renewal", func() error {
				if serial(a) == firstSerial {
					return fmt.Errorf("the primary still has %s", firstSerial)
				}
				return nil
			})
			a.noError(a.prints(standby, sql("SELECT 'rows', count(*) FROM notes"), "rows|1"))
		},
		"recovers": func(a appsBed) { replicates(a, "partitioned") },
		"with a new pod": func(a appsBed) {
			insert(a, "replaced")
			replicates(a, "replaced")
		},
	}}
}
