// The rows of the command line.
//
// A row is a script of commands, of which the one after "time" counts. The output of the last must contain a text.
// Both may use the variables of a trial. The floor of a command is `flotilla tso`, which starts, connects and makes one
// call, plus the time in which etcd does the command's work for its client in Go.

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

var (
	bareFloor       = &floor{"`tso`", func(s *side) { s.execute("tso") }}
	get100Floor     = onEtcd("a get of 100 keys", gets(100))
	put100Floor     = onEtcd("a put of 100 keys", inserts(100, itemBytes))
	scan1000Floor   = onEtcd("a scan of 1,000 keys", scans(1000, query{}))
	keysOnlyFloor   = onEtcd("a scan of keys", scans(0, query{isKeysOnly: true}))
	loadFloor       = onEtcd("puts in batches", loads(1))
	restoreFloor    = onEtcd("puts in batches", loads(2))
	twoScansFloor   = onEtcd("two scans", func(s *side, _ store) { scanFloor.run(s); scanFloor.run(s) })
	defragmentFloor = &floor{"etcd: a defragmentation", defragments}
)

var etcdCommandRows = commands([]string{etcdAPI}, []command{
	{"cli/get/etcd", "time get --etcd $key", "$value", getFloor},
	{"cli/scan/etcd", "time scan --etcd $start $end", "$range", scan1000Floor},
	{"cli/put/etcd", "time put --etcd $new $value; get --etcd $new", "$value", putFloor},
	{"cli/del/etcd", "put --etcd ${new}a a; put --etcd ${new}b b; time del --etcd ${new}a; " +
		"scan --etcd -l 1 -p $new", "${new}b", putFloor},
})

var readCommandRows = commands([]string{rawAPI, txnAPI}, []command{
	{"cli/get", "time get $key", "$value", getFloor},
	{"cli/get/txn", "time get --txn $key", "$value", getFloor},
	{"cli/mget", "time mget $keys", "$value", get100Floor},
	{"cli/scan", "time scan $start $end", "$range", scan1000Floor},
	{"cli/scan/txn", "time scan --txn $start $end", "$range", scan1000Floor},
	{"cli/scan/all", "time scan $early item0", "$range", scanFloor},
	{"cli/scan/all-txn", "time scan --txn $early item0", "$range", scanFloor},
	{"cli/rscan", "time rscan $start $end", "$key\t$value", scan1000Floor},
	{"cli/count", "time count $early item0", "$count", keysOnlyFloor},
	{"cli/count/txn", "time count --txn $early item0", "$count", keysOnlyFloor},
	{"cli/export", "time export $early item0", "$value", scanFloor},
	{"cli/export/txn", "time export --txn $early item0", "$value", scanFloor},
	{"cli/mvcc", "time mvcc $key", "put", getFloor},
	{"cli/backup/save", "time backup save $file --prefix item/; backup verify $file", "", twoScansFloor},
	{"cli/backup/verify", "backup save $file --prefix item/; time backup verify $file", "", twoScansFloor},
})

var writeCommandRows = commands([]string{rawAPI, txnAPI}, []command{
	{"cli/put", "time put $new $value; get $new", "$value", putFloor},
	{"cli/put/txn", "time put --txn $new $value; get --txn $new", "$value", putFloor},
	{"cli/mput", "time mput $pairs; count -p $new", "100", put100Floor},
	{"cli/del", "mput $pairs; time del ${new}00000000; count -p $new", "99", putFloor},
	{"cli/append", "put $new a; time append $new b; get $new", "ab", swapFloor},
	{"cli/incr", "put $new 41; time incr $new", "42", swapFloor},
	{"cli/cas", "put $new a; time cas $new a $value; get $new", "$value", swapFloor},
	{"cli/ttl", "put $new a --ttl 35990s; time ttl $new", "359", getFloor},
	{"cli/expire", "put $new a; time expire $new 35990; ttl $new", "359", swapFloor},
	{"cli/txn", "time txn if~$new~absent put~$new~$value; get --txn $new", "$value", swapFloor},
	{"cli/load", "time load $records; count -p $new", "$loaded", loadFloor},
	{"cli/load/txn", "time load --txn $records; count --txn -p $new", "$loaded", loadFloor},
	{"cli/del-range", "load $records; put ${new}a a; time del-range --yes $new ${new}a; " +
		"scan -l 1 -p $new", "${new}a", removalFloor},
	{"cli/del-range/txn", "load --txn $records; put --txn ${new}a a; time del-range --txn --yes $new ${new}a; " +
		"scan --txn -l 1 -p $new", "${new}a", removalFloor},
	{"cli/watch", "load $records; time watch -p $new -l 100", "$new", get100Floor},
	{"cli/watch/from", "load --txn $records; time watch -p $new --from $now -l $loaded", "$new", replayFloor},
	{"cli/backup/restore", "load $records; load --txn $records; backup save $file --prefix $new; " +
		"time backup restore $file --replace; count -p $new", "$loaded", restoreFloor},
})

var clusterCommandRows = append(commands([]string{rawAPI, txnAPI}, []command{
	{"cli/status", "time status", "", nil},
	{"cli/doctor", "time doctor", "", nil},
	{"cli/why", "time why $key", "region", nil},
	{"cli/members", "time members", "node-3", nil},
	{"cli/node/ls", "time node ls", "node-3", nil},
	{"cli/store/ls", "time store ls", "\tup\t", nil},
	{"cli/region/ls", "time region ls", "", nil},
	{"cli/region/of-key", "time region of-key $key", "", nil},
	{"cli/region/check", "time region check --all", "", twoScansFloor},
	{"cli/op/ls", "time op ls", "", nil},
	{"cli/balance/show", "time balance show", "balance-leader", nil},
	{"cli/config/get", "time config get", "max_replicas", nil},
	{"cli/upgrade/status", "time upgrade status", "", nil},
	{"cli/gc/status", "time gc status", "", nil},
	{"cli/gc/run", "time gc run --safe-point now", "", twoScansFloor},
	{"cli/compact", "time compact", "", defragmentFloor},
}), row{name: "cli/tso", run: bareFloor.run, floor: &floor{"`--version` + etcd: a connection and a get", func(s *side) {
	s.execute("--version")
	client := s.connectEtcd(program, s.Endpoints[0])
	must(client.Get(ctx, "other"))
	s.aside(func() { client.Close() })
}}})

type command struct {
	name string
	// A semicolon ends a command, and a tilde is a space within an argument.
	script   string
	expected string
	work     *floor
}

// commands returns rows that run when these APIs have their items.
func commands(apis []string, table []command) []row {
	return mapped(table, func(c command) row {
		r := row{name: c.name, floor: bareFloor, run: func(s *side) {
			for _, api := range apis {
				s.store(api)
			}
			s.aside(func() { c.run(s) })
		}}
		if c.work != nil {
			r.floor = &floor{"`tso` + " + c.work.description, func(s *side) { bareFloor.run(s); c.work.run(s) }}
		}
		return r
	})
}

func (c command) run(s *side) {
	directory := must(os.MkdirTemp(settings.Directory, ""))
	defer os.RemoveAll(directory)
	variable, output := s.variables(directory), ""
	for line := range strings.SplitSeq(os.Expand(c.script, variable), "; ") {
		line, isTimed := strings.CutPrefix(line, "time ")
		arguments := mapped(strings.Fields(line), strings.NewReplacer("~", " ").Replace)
		began := time.Now()
		if output = s.execute(arguments...); isTimed {
			s.result = time.Since(began)
		}
	}
	expected := os.Expand(c.expected, variable)
	require(strings.Contains(output, expected), "the output lacks %.200q: %.200q", expected, output)
}

// variables returns the variables of one trial.
func (s *side) variables(directory string) func(name string) string {
	// The range has 1,000 items, and begins at the key. All items of it lie after the early key.
	early := s.random.IntN(len(items)/50 + 1)
	first := early + s.random.IntN(max(len(items)-1000-early, 0)+1)
	adjacent, prefix := items[first:min(first+1000, len(items))], s.newName()
	start, end := bounds(adjacent)
	lines := func(pairs []pair, separator, end string) string {
		return strings.Join(mapped(pairs, func(p pair) string { return p.key + separator + p.value }), end)
	}
	return func(name string) string {
		switch name {
		case "key", "start":
			return start
		case "value":
			return adjacent[0].value
		case "end":
			return end
		case "range":
			return lines(adjacent, "\t", "\n")
		case "keys":
			return strings.Join(keysOf(s.scatteredItems(99)), " ") + " " + start
		case "early":
			return items[early].key
		case "count":
			return fmt.Sprint(len(items) - early)
		case "new":
			return prefix
		case "pairs":
			return lines(numbered(prefix, 100, itemBytes, 0), " ", " ")
		case "loaded":
			return fmt.Sprint(share(10))
		case "records":
			path := filepath.Join(directory, "records.tsv")
			check(os.WriteFile(path, []byte(lines(numbered(prefix, share(10), itemBytes, 0), "\t", "\n")), 0o600))
			return path
		case "file":
			return filepath.Join(directory, "backup")
		case "now":
			return fmt.Sprint(must(s.txn().GetTimestamp(ctx)))
		}
		panic("there is no variable " + name)
	}
}

// execute runs a command with the token, and returns what it prints on stdout. On etcd's side, it runs on the measured
// cluster.
func (s *side) execute(arguments ...string) string {
	c := s.cluster
	if !c.IsFlotilla {
		c = settings.Clusters[0]
	}
	var errors strings.Builder
	command := exec.Command(c.Binary, arguments...)
	command.Env = []string{
		"FLOTILLA_ENDPOINTS=" + strings.Join(c.Endpoints, ","),
		"FLOTILLA_TOKEN_FILE=" + filepath.Join(c.Certificates, "token"),
		"TMPDIR=" + settings.Directory,
	}
	command.Stderr = &errors
	output, err := command.Output()
	require(err == nil, "`flotilla %.100s`: %v: %s%.500s", strings.Join(arguments, " "), err, &errors, output)
	return string(output)
}

// loads writes so many times a tenth of the size.
func loads(times int) func(*side, store) {
	return func(s *side, db store) {
		var pairs []pair
		s.aside(func() { pairs = numbered(s.newName(), times*share(10), itemBytes, 0) })
		inBatches(pairs, db.put)
	}
}

var removalFloor = onEtcd("a deletion of a range", func(s *side, db store) {
	var pairs []pair
	s.aside(func() { pairs = numbered(s.newName(), share(10), itemBytes, 0); inBatches(pairs, db.put) })
	db.removeRange(bounds(pairs))
})
