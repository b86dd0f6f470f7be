package sshd_test

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/crypto/ssh"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/sshd"
	"fermata/cmd/internal/shell"
	"fermata/protocol/login"
	"fermata/protocol/mustrun"
	"fermata/protocol/text"
)

// table is the only one, because it takes the status of every child.
var table = sync.OnceValue(process.NewTable)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serve returns a function that logs in to a new server. That also knows the client key of other.
func serve(t *testing.T, other login.Keys) (own login.Keys, dial func(string, ssh.Signer) (*ssh.Client, error)) {
	mustrun.Need(t, mustrun.NetNS) // root, for setgroups
	own = login.Keys{User: "app", Secret: login.NewSecret()}
	s, err := sshd.Listen(sshd.Config{
		Address: "127.0.0.1:0", Keys: own, Authorized: []string{other.ClientPublic()}, Table: table(),
		Identity: func(user string) (id process.Identity, err error) {
			if id.Env = []string{"PATH=" + os.Getenv("PATH"), "my-var=1", "CDPATH=/"}; user == "unknown" {
				err = exec.ErrNotFound
			}
			return id, err
		},
	})
	must(t, err)
	go s.Serve()
	t.Cleanup(func() { must(t, s.Close()) })
	return own, func(user string, key ssh.Signer) (*ssh.Client, error) {
		client, err := ssh.Dial("tcp", s.Addr().String(), &ssh.ClientConfig{
			User: user, Auth: []ssh.AuthMethod{ssh.PublicKeys(key)}, HostKeyCallback: ssh.FixedHostKey(own.Host().PublicKey()),
		})
		if err == nil {
			t.Cleanup(func() { _ = client.Close() })
		}
		return client, err
	}
}

func logIn(t *testing.T) *ssh.Client {
	own, dial := serve(t, login.Keys{Secret: login.NewSecret()})
	client, err := dial("app", own.Client())
	must(t, err)
	return client
}

func TestListen_AdmitsOnlyItsKeys(t *testing.T) {
	other, stranger := login.Keys{Secret: login.NewSecret()}, login.Keys{Secret: login.NewSecret()}
	own, dial := serve(t, other)
	for i, c := range []struct {
		user     string
		keys     login.Keys
		admitted bool
	}{
		{"root", own, true}, {"unknown", own, false}, {"app", other, true}, {"root", other, false}, {"app", stranger, false},
	} {
		if _, err := dial(c.user, c.keys.Client()); (err == nil) != c.admitted {
			t.Errorf("login %d, as %s: %v", i, c.user, err)
		}
	}
	restricted := []string{`command="true" ` + other.ClientPublic()}
	if _, err := sshd.Listen(sshd.Config{Address: "127.0.0.1:0", Authorized: restricted}); err == nil {
		t.Error("an option of a key is ignored")
	}
}

func TestSession_LosesNoOutput(t *testing.T) {
	client := logIn(t)
	for _, terminal := range []bool{false, true} {
		s, err := client.NewSession()
		must(t, err)
		line, want := "seq 50000; cat; exit 3", "\n50000\ninput"
		if s.Stdin = strings.NewReader("input"); terminal {
			// The process that stays behind keeps the terminal, until that hangs up.
			s.Stdin, line, want = nil, "trap '' HUP; cat /dev/tty & seq 50000; stty size; exit 3", "\n50000\r\n30 100\r\n"
			must(t, s.RequestPty("vt100", 30, 100, nil))
		}
		out, err := s.Output(line)
		exit, _ := errors.AsType[*ssh.ExitError](err)
		if exit == nil || exit.ExitStatus() != 3 || !strings.HasSuffix(string(out), want) ||
			strings.Count(string(out), "\n") < 50000 {
			t.Errorf("terminal %t: %v, after %d bytes that end in %q", terminal, err, len(out), out[max(0, len(out)-30):])
		}
	}
}

func TestSession_StartsAPlainCommandWithoutAShell(t *testing.T) {
	client, script := logIn(t), filepath.Join(t.TempDir(), "script")
	must(t, os.WriteFile(script, []byte("echo no first line"), 0o700))
	for line, want := range map[string]string{
		"env": "PATH=" + os.Getenv("PATH") + "\nmy-var=1\nCDPATH=/\n",
		text.Command("printf", "<%s>", "it's", "", `\ $a`, "\n"): "<it's><><\\ $a><\n>",
		"A=1 printenv A":                  "1\n",
		"echo  ${CDPATH}":                 "/\n",
		"command -v cd":                   "cd\n",
		script:                            "no first line\n",
		shell.Line(`echo ${CDPATH-none}`): "none\n",
	} {
		s, err := client.NewSession()
		must(t, err)
		if got, err := s.Output(line); err != nil || string(got) != want {
			t.Errorf("%s: got %q, %v", line, got, err)
		}
	}
}

func TestSession_PassesSignalsToTheGroup(t *testing.T) {
	s, err := logIn(t).NewSession()
	must(t, err)
	out, err := s.StdoutPipe()
	must(t, errors.Join(err, s.Start("(echo in; exec sleep 1000) | cat")))
	_, err = out.Read(make([]byte, 3))
	must(t, errors.Join(err, s.Signal(ssh.SIGUSR1)))
	if exit, _ := errors.AsType[*ssh.ExitError](s.Wait()); exit == nil || exit.ExitStatus() != 138 {
		t.Errorf("got %v", exit)
	}
}

func TestForward_AnswersAfterTheEndOfItsInput(t *testing.T) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	conn, err := logIn(t).Dial("tcp", port.Addr().String())
	must(t, err)
	_, err = io.WriteString(conn, "question")
	must(t, errors.Join(err, conn.(interface{ CloseWrite() error }).CloseWrite()))
	accepted, err := port.Accept()
	must(t, errors.Join(err, port.Close()))
	question, err := io.ReadAll(accepted)
	_, writeErr := accepted.Write(append(question, " answered"...))
	must(t, errors.Join(err, writeErr, accepted.Close()))
	if answer, err := io.ReadAll(conn); err != nil || string(answer) != "question answered" {
		t.Errorf("got %q, %v", answer, err)
	}
}
