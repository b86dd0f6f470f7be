package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
	"fermata/protocol/text"
	"fermata/protocol/wait/waittest"
)

// servicesSpec has a client whose program is a shell, so that its connections outlast each login.
const servicesSpec = `name: shop
defaults: {memory: 256MiB, accel: tcg}
guests:
  - {name: db, container: %[1]q}
  - {name: web, container: %[2]q}
  - {name: plain, container: %[3]q}
  - name: client
    container:
      image: %[1]q
      command: [bash, -c, 'mkfifo /tmp/in; touch /tmp/out; exec bash <>/tmp/in >>/tmp/out 2>&1']
`

// clientFunctions each ask a server over a connection that stays open, and print one line.
const clientFunctions = `sql() { echo "$1" >&"${DB[1]}"; read -r line <&"${DB[0]}"; echo "$line"; }
get() {
	printf 'GET %s HTTP/1.1\r\nHost: shop\r\n\r\n' "$2" >&"$1"
	while read -r line <&"$1" && [ "$line" != $'\r' ]; do :; done; read -r line <&"$1"; echo "$line"
}
connect() {
	until pg_isready -q -h db; do sleep 1; done; coproc DB { psql -qAt -h db -U postgres 2>&1; }
	until exec 7<>/dev/tcp/web/80 8<>/dev/tcp/plain/80; do sleep 1; done 2>/dev/null
}`

// patience is for initdb, under emulation on a busy machine.
const patience = 8 * time.Minute

// shop is the cluster of servicesSpec.
type shop struct {
	*testing.T
	lab   *labrun.Scratch
	asked int
}

func (s *shop) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *shop) do(args ...string) {
	s.Helper()
	s.must(s.lab.Command(s.Context(), s.Output(), nil, args...))
}

// ask lets the client's shell run commands, and compares their output with a regular expression.
func (s *shop) ask(commands, want string) {
	s.Helper()
	s.asked++
	begin, end := fmt.Sprint("begin-", s.asked, "\n"), fmt.Sprint("end-", s.asked, "\n")
	s.do("exec", "shop/client", "--", "until [ -p /tmp/in ]; do sleep 1; done; "+
		text.Command("printf", "%s", "echo "+begin+commands+"\necho "+end)+" >/tmp/in")
	var out bytes.Buffer
	waittest.Until(s, patience, "the answer to "+commands, func() bool {
		out.Reset()
		s.must(s.lab.Command(s.Context(), &out, nil, "exec", "shop/client", "--",
			"grep -q "+strings.TrimSpace(end)+" /tmp/out || sleep 2; cat /tmp/out"))
		return strings.Contains(out.String(), end)
	})
	_, got, _ := strings.Cut(out.String(), begin)
	if got = strings.TrimSuffix(got, end); !regexp.MustCompile("^" + want + "$").MatchString(got) {
		s.Fatalf("%s prints %q, want %q", commands, got, want)
	}
}

// logs waits until the console of a guest has some texts, in this order. It returns all that the console has.
func (s *shop) logs(guest string, texts ...string) (console string) {
	s.Helper()
	pattern := regexp.MustCompile("(?s)" + strings.Join(texts, ".*"))
	waittest.Until(s, time.Minute, fmt.Sprintf("%q on the console of %s", texts, guest), func() bool {
		all, err := s.lab.Console(s.Context(), "shop", guest, 0)
		s.must(err)
		console = string(all)
		return pattern.MatchString(console)
	})
	return console
}

func newShop(t *testing.T) *shop {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Tools, mustrun.Root)
	s := &shop{T: t}
	var images []any
	services := []containers.Service{containers.PostgreSQL(), containers.Nginx(""), containers.Nginx("nginx")}
	for _, service := range services {
		image, err := service.Image(t.Context(), mustrun.GuestDir(t))
		s.must(err)
		images = append(images, image)
	}
	var err error
	s.lab, err = labrun.NewScratch(t.Context(), "", "services", 2)
	s.must(err)
	t.Cleanup(func() { s.must(s.lab.End()) })
	kernel, err := containers.Provide(t.Context(), s.lab.Fermata, mustrun.GuestDir(t))
	s.must(err)
	s.lab.Env = append(s.lab.Env, kernel)
	file := filepath.Join(t.TempDir(), "shop.yaml")
	s.must(os.WriteFile(file, fmt.Appendf(nil, servicesSpec, images...), 0o600))
	s.do("up", "-f", file)
	return s
}

// TestLong_ContainerServices runs PostgreSQL and nginx, with the users, entry points and stop signals of their official
// images. It takes about 5 minutes.
func TestLong_ContainerServices(t *testing.T) {
	s := newShop(t)
	s.ask(clientFunctions+"\nconnect; get 7 /index.html; get 8 /index.html", "(a page of the image\n){2}")
	s.logs("web", "nginx starts as root", `"GET /index.html HTTP/1.1" 200`)
	s.logs("plain", "nginx starts as nginx", `"GET /index.html HTTP/1.1" 200`)
	// Only this session has the temporary table, and the transaction.
	s.ask(`sql "create table sold (n int); create temp table basket as select 7 n; begin;
insert into sold values (1); select current_user;"`, "postgres\n")
	s.do("exec", "shop/db", "--", `[ "$(stat -c %U /proc/"$(head -1 $PGDATA/postmaster.pid)")" = postgres ]`)

	s.do("checkpoint", "shop")
	s.ask(`sql "insert into sold values (100); commit; select 'undone';"; get 7 /session`, "undone\nsession 1 2\n")
	s.do("cluster", "stop", "shop")
	s.do("restart", "shop")
	s.ask(`sql "insert into sold select n from basket; commit; select sum(n) from sold;"; get 7 /session; get 8 /session`,
		"8\nsession 1 2\nsession \\d+ 2\n")

	// The client is still connected. After SIGTERM, PostgreSQL would wait for it until it is killed.
	for _, guest := range []string{"db", "web", "plain"} {
		s.do("reboot", "shop/"+guest)
	}
	s.ask(`exec {DB[1]}>&-; wait; connect; sql "select sum(n) from sold;"; get 7 /session; get 8 /session`,
		"8\n(session \\d+ 1\n){2}")
	console := s.logs("db", "received fast shutdown request", "terminating connection due to administrator command",
		"database system is shut down", "database system was shut down at", "ready to accept connections")
	if strings.Contains(console, "recovery") {
		t.Errorf("the database has needed a recovery:\n%s", console)
	}
	for _, guest := range []string{"web", "plain"} {
		s.logs(guest, `signal 3 \(SIGQUIT\) received`, "gracefully shutting down", "exited with code 0", "nginx starts as")
	}

	s.do("cluster", "policy", "set", "shop", "--every", "1h")
	begun := time.Now()
	s.do("cluster", "stop", "shop", "--shutdown")
	if off, err := s.lab.Events(t.Context(), "guest-powered-off", begun); len(off) == 0 || err != nil {
		t.Errorf("no guest has powered off; %v", err)
	}
	c, err := s.lab.Cluster(t.Context(), "shop")
	if s.must(err); c.GetSchedule().GetIntervalMs() != uint64(time.Hour.Milliseconds()) {
		t.Errorf("the schedule is now %v", c.GetSchedule())
	}
}
