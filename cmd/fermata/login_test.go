package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/operatortest"
	"fermata/cmd/internal/view"
	"fermata/protocol/login"
	"fermata/protocol/wait/waittest"
)

func noErr(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantEnd checks the status of a command, and that its standard error has some text.
func wantEnd(t *testing.T, r result, status int, text string) {
	t.Helper()
	if r.status != status || !strings.Contains(r.stderr, text) {
		t.Errorf("status %d, stderr %q; want %d and %q", r.status, r.stderr, status, text)
	}
}

// program returns a command in whose environment the test binary is fermata.
func program(t *testing.T, name string, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(os.Environ(), playProgram+"=1")
	return cmd
}

func asProcess(t *testing.T, s *operatortest.Server, args ...string) *exec.Cmd {
	return program(t, os.Args[0], append(s.Flags(), args...)...)
}

// begin starts cmd. It returns its standard output, and a function that waits for its end. Its standard
// error also goes to watchers.
func begin(t *testing.T, cmd *exec.Cmd, watchers ...io.Writer) (*bufio.Reader, func() result) {
	t.Helper()
	var stderr strings.Builder
	cmd.Stderr = io.MultiWriter(append(watchers, &stderr)...)
	pipe, err := cmd.StdoutPipe()
	noErr(t, err)
	noErr(t, cmd.Start())
	stdout := bufio.NewReader(pipe)
	return stdout, func() result {
		rest, _ := io.ReadAll(stdout)
		_ = cmd.Wait() // the status says all
		return result{cmd.ProcessState.ExitCode(), string(rest), stderr.String()}
	}
}

func withInput(t *testing.T, cmd *exec.Cmd, input string) result {
	t.Helper()
	cmd.Stdin = strings.NewReader(input)
	_, end := begin(t, cmd)
	return end()
}

// readUntil reads r up to the end of text.
func readUntil(t *testing.T, r io.Reader, text string) {
	t.Helper()
	var got []byte
	for b := make([]byte, 1); !strings.HasSuffix(string(got), text); got = append(got, b[0]) {
		if _, err := io.ReadFull(r, b); err != nil {
			t.Fatalf("got %q and %v, want %q", got, err, text)
		}
	}
}

func sortedLines(s string) string { return strings.Join(slices.Sorted(strings.Lines(s)), "") }

func TestExec_LabelsOutputAndEndsWithTheHighestStatus(t *testing.T) {
	s, _ := operatortest.WithGuests(t)
	r := fermata(t, s, "exec", "demo", "--", `echo one; printf $GUEST; echo oh >&2; [ $GUEST = a ] || exit 42`)
	if got := sortedLines(r.stdout); got != "a: a\na: one\nb: b\nb: one\n" {
		t.Errorf("stdout %q", got)
	}
	if got := sortedLines(r.stderr); r.status != 42 || got != "a: oh\nb: oh\nfermata: b: exit status 42\n" {
		t.Errorf("status %d, stderr %q", r.status, got)
	}
	got := succeeds(t, s, "exec", "demo/a", "--", "printf", "[%s]", "it's $HOME; `id`", "", "*")
	if got != "[it's $HOME; `id`][][*]" {
		t.Errorf("the words have arrived as %s", got)
	}
	r = withInput(t, asProcess(t, s, "exec", "demo/a,b", "--stdin", "--", "rev"), "abc\n")
	if got := sortedLines(r.stdout); got != "a: cba\nb: cba\n" {
		t.Errorf("with input: %+v", r)
	}
	wantEnd(t, fermata(t, s, "exec", "demo/a,c", "--", "true"), 3, "cluster demo has no guest c")
	wantEnd(t, fermata(t, s, "exec", "a.demo", "--timeout", "1s", "--", "sleep", "1000"), 12, "not done after 1s")
}

func TestExec_GoesOnWithoutAGuestThatRefuses(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	guests.Refuse("b", 1)
	r := fermata(t, s, "exec", "demo", "-o", "json", "--", "echo $GUEST; kill -9 $$")
	wantEnd(t, r, 7, "b: port 22: connection refused")
	var doc view.Executions
	noErr(t, json.Unmarshal([]byte(r.stdout), &doc))
	b, a := doc.Guests[0], doc.Guests[1]
	if b.ExitStatus != nil || b.Error == "" || a.Stdout != "a\n" || a.ExitStatus == nil || *a.ExitStatus != 137 {
		t.Errorf("got %s", r.stdout)
	}
}

func TestLogin_EndsWithTheReasonAtARollback(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	for _, verb := range []string{"exec", "ssh"} {
		stdout, end := begin(t, asProcess(t, s, verb, "demo/a", "--", "echo in; sleep 1000"))
		readUntil(t, stdout, "in\n")
		guests.RollBack()
		wantEnd(t, end(), 11, "cluster demo was restarted from demo@1")
	}
}

func TestExec_InterruptEndsTheCommand(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	cmd := asProcess(t, s, "exec", "demo/a", "--", `trap 'echo >~/ended; exit' TERM; echo in; sleep 1000 & wait`)
	stdout, end := begin(t, cmd)
	readUntil(t, stdout, "in\n")
	noErr(t, cmd.Process.Signal(os.Interrupt))
	wantEnd(t, end(), 130, "interrupted")
	waittest.Until(t, time.Minute, "the command has got SIGTERM", func() bool {
		_, err := os.Stat(filepath.Join(guests.Home("a"), "ended"))
		return err == nil
	})
}

func TestLogin_NamesAWrongKey(t *testing.T) {
	other := login.Keys{Secret: login.NewSecret()}
	for file, c := range map[string]struct{ content, want string }{
		"host_key":        {string(other.HostPrivate()), "host key is not the cluster's; its image needs cloud-init"},
		"authorized_keys": {other.ClientPublic(), "refuses the cluster's key for user root"},
	} {
		s, guests := operatortest.WithGuests(t)
		noErr(t, os.WriteFile(filepath.Join(guests.Dir, file), []byte(c.content), 0o600))
		wantEnd(t, fermata(t, s, "exec", "demo/a", "--", "true"), 14, c.want)
	}
}

func TestWait_OutlastsABootAndNamesWhoIsMissing(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	guests.Refuse("a", 2)
	got := succeeds(t, s, "cluster", "wait", "demo", "--progress", "none")
	if got != "cluster demo accepts logins to b,a\n" {
		t.Errorf("got %q", got)
	}
	guests.Refuse("a", 1000)
	r := fermata(t, s, "cluster", "wait", "demo/a", "--timeout", "2s")
	wantEnd(t, r, 12, "no login after 2s to a; guest a: port 22: connection refused; ")
	wantEnd(t, fermata(t, s, "cluster", "wait", "demo/c"), 3, "no guest c")
}

// onTerminal starts cmd on a new terminal, and returns its other side.
func onTerminal(t *testing.T, cmd *exec.Cmd) (user, tty *os.File) {
	t.Helper()
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC|unix.O_NOCTTY, 0)
	noErr(t, err)
	user = os.NewFile(uintptr(fd), "ptmx")
	noErr(t, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	n, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	noErr(t, err)
	tty, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	noErr(t, err)
	t.Cleanup(func() { _, _ = user.Close(), tty.Close() })
	noErr(t, user.SetDeadline(time.Now().Add(time.Minute)))
	noErr(t, unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 31, Col: 97}))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	noErr(t, cmd.Start())
	return user, tty
}

func send(t *testing.T, w io.Writer, text string) {
	t.Helper()
	_, err := io.WriteString(w, text)
	noErr(t, err)
}

func wantCooked(t *testing.T, tty *os.File) {
	t.Helper()
	if modes, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS); err != nil || modes.Lflag&unix.ECHO == 0 {
		t.Errorf("the terminal was not restored: %v", err)
	}
}

func TestSSH_GivesAShellOnTheTerminal(t *testing.T) {
	s, _ := operatortest.WithGuests(t)
	cmd := asProcess(t, s, "ssh", "demo/a")
	user, tty := onTerminal(t, cmd)
	// One line, because readline reads the size and sets it again before each prompt, which can undo a change
	// (set_winsize in its rltty.c).
	send(t, user, `stty size; until [ "$(stty size)" = "40 120" ]; do :; done; exit 5`+"\n")
	readUntil(t, user, "31 97")
	noErr(t, unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 40, Col: 120}))
	if _ = cmd.Wait(); cmd.ProcessState.ExitCode() != 5 {
		t.Errorf("ssh has ended with %s", cmd.ProcessState)
	}
	wantCooked(t, tty)
}

func TestSSH_ServesOpenSSHAndRsync(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	dir := t.TempDir()
	t.Setenv("XDG_CACHE_HOME", filepath.Join(dir, "my 100% cache"))
	config := filepath.Join(dir, "config")
	printed := succeeds(t, s, "ssh", "demo", "--config")
	noErr(t, os.WriteFile(config, []byte(printed), 0o600))
	keys, _ := filepath.Glob(filepath.Join(dir, "*/fermata/ssh/demo-*/id_ed25519"))
	if info, err := os.Stat(strings.Join(keys, "")); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("key files %q: %v, %v", keys, info, err)
	}
	// As if the cluster had booted again since.
	noErr(t, os.WriteFile(keys[0], login.Keys{Secret: login.NewSecret()}.ClientPrivate(), 0o600))
	r := withInput(t, program(t, "ssh", "-F", config, "-o", "BatchMode=yes", "b.demo", "cat; echo $GUEST"), "guest ")
	if r != (result{0, "guest b\n", ""}) {
		t.Errorf("ssh: %+v", r)
	}
	for guest, shell := range map[string]string{
		"a": "ssh -F " + config, "b": os.Args[0] + " --coordinator " + s.Address + " --plaintext ssh",
	} {
		to := filepath.Join(guests.Home(guest), "copy")
		wantEnd(t, withInput(t, program(t, "rsync", "-a", "-e", shell, config, "root@"+guest+".demo:"+to), ""), 0, "")
		if got, err := os.ReadFile(to); err != nil || string(got) != printed {
			t.Errorf("rsync -e %q: got %q, %v", shell, got, err)
		}
	}
}

// listening returns a listener on loopback, and its port.
func listening(t *testing.T) (net.Listener, int) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	noErr(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l, l.Addr().(*net.TCPAddr).Port
}

func accepted(t *testing.T, l net.Listener) *net.TCPConn {
	t.Helper()
	noErr(t, l.(*net.TCPListener).SetDeadline(time.Now().Add(time.Minute)))
	conn, err := l.Accept()
	noErr(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	noErr(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	return conn.(*net.TCPConn)
}

func TestConsole_AttachPassesKeysUntilTheDetachKey(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	l, port := listening(t)
	guests.ConsolePort.Store(int64(port))
	cmd := asProcess(t, s, "cluster", "console", "demo", "a", "--attach")
	user, tty := onTerminal(t, cmd)
	console := accepted(t, l)
	send(t, console, "\x1b[1mlogin:")
	readUntil(t, user, "\x1b[1mlogin:")
	send(t, user, "root\r\x03\x1dmore")
	if got, err := io.ReadAll(console); err != nil || string(got) != "root\r\x03" {
		t.Errorf("the guest has got %q, %v", got, err)
	}
	noErr(t, cmd.Wait())
	wantCooked(t, tty)
}

func TestForward_CarriesHalfClosedConnectionsAndOutlastsARollback(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	service, port := listening(t)
	wantEnd(t, fermata(t, s, "forward", "demo/a", fmt.Sprint(port)), 4, "is in use on this machine")
	wantEnd(t, fermata(t, s, "forward", "demo/a", "80:http"), 2, "want [[ADDRESS:]LOCAL:]PORT")

	cmd := asProcess(t, s, "forward", "demo/a", fmt.Sprint("0:", port), "-o", "json")
	notices, watcher, err := os.Pipe()
	noErr(t, err)
	t.Cleanup(func() { _, _ = notices.Close(), watcher.Close() })
	stdout, end := begin(t, cmd, watcher)
	var doc view.Forwards
	noErr(t, json.NewDecoder(stdout).Decode(&doc))
	connect := func() (client, server *net.TCPConn) {
		conn, err := net.Dial("tcp", doc.Ports[0].Local)
		noErr(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		noErr(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		return conn.(*net.TCPConn), accepted(t, service)
	}
	client, _ := connect()
	guests.RollBack()
	if _, err := io.ReadAll(client); err == nil {
		t.Error("a rollback looks like the end of the data")
	}
	noErr(t, notices.SetDeadline(time.Now().Add(time.Minute)))
	readUntil(t, notices, "cluster demo was restarted") // it follows the reset, and an interrupt would suppress it
	for _, clientFirst := range []bool{true, false} {
		first, second := connect()
		if !clientFirst {
			first, second = second, first
		}
		for range 2 {
			send(t, first, "all of it")
			noErr(t, first.CloseWrite())
			if got, err := io.ReadAll(second); err != nil || string(got) != "all of it" {
				t.Errorf("got %q, %v", got, err)
			}
			first, second = second, first
		}
	}
	noErr(t, cmd.Process.Signal(os.Interrupt))
	wantEnd(t, end(), 0, "cluster demo was restarted")
}

func TestForward_LogsInForAPortOnLoopback(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	service, port := listening(t)
	target := fmt.Sprint("127.0.0.1:", port)
	guests.Refuse("a", 1)
	wantEnd(t, fermata(t, s, "forward", "demo/a", "0:"+target), 7, "port 22: connection refused")
	wantEnd(t, fermata(t, s, "forward", "nobody-here@demo/a", "0:"+target), 14, "key for user nobody-here")

	cmd := asProcess(t, s, "forward", "demo/a", "0:"+target)
	stdout, end := begin(t, cmd)
	readUntil(t, stdout, "PORT\n")
	var local, guest, shown string
	if _, err := fmt.Fscan(stdout, &local, &guest, &shown); err != nil || shown != target {
		t.Fatalf("the table has port %q, %v; want %s", shown, err, target)
	}
	client, err := net.Dial("tcp", local)
	noErr(t, err)
	defer func() { noErr(t, client.Close()) }()
	send(t, client, "hello")
	readUntil(t, accepted(t, service), "hello")
	noErr(t, cmd.Process.Signal(os.Interrupt))
	wantEnd(t, end(), 0, "")
}
