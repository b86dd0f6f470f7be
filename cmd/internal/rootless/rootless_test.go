package rootless

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
)

func noErr(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func exists(path string) bool { _, err := os.Lstat(path); return err == nil }

func TestFindHome_TakesTheChoiceAndNoLocalScratch(t *testing.T) {
	env := map[string]string{"HOME": "/home/u", "SCRATCH": t.TempDir()}
	for _, c := range []struct{ chosen, variable, want string }{
		{"", "", "/home/u/.fermata"}, {"", "/b/", "/b"}, {"/a", "/b", "/a"},
	} {
		env[EnvHome] = c.variable
		if got, err := FindHome(c.chosen, func(name string) string { return env[name] }); string(got) != c.want {
			t.Errorf("%+v: got %q and %v", c, got, err)
		}
	}
}

func TestHome_RefusesWhatOthersCouldHaveMade(t *testing.T) {
	for name, spoil := range map[string]func(h Home) error{
		"an open parent": func(h Home) error { return os.Chmod(filepath.Dir(string(h)), 0o777) },
		"it is open":     func(h Home) error { return os.Chmod(string(h), 0o777) },
		"an open cache":  func(h Home) error { return os.Chmod(h.Cache(), 0o750) },
		"a linked cache": func(h Home) error { return errors.Join(os.Remove(h.Cache()), os.Symlink(".", h.Cache())) },
	} {
		h := Home(filepath.Join(t.TempDir(), "a", "b"))
		noErr(t, h.Make())
		noErr(t, spoil(h))
		if err := h.Make(); fault.ClassOf(err) != fault.Denied {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestHome_MakesNothingInAPlaceThatItRefuses(t *testing.T) {
	open := t.TempDir()
	noErr(t, os.Chmod(open, 0o777))
	if err := Home(open + "/a").Make(); err == nil || exists(open+"/a") {
		t.Errorf("it has made the directory: %v", err)
	}
}

func TestScratch_LastsAsLongAsSomebodyHasIt(t *testing.T) {
	p := Places{Memory: t.TempDir(), Disk: t.TempDir()}
	open := func(name string) *Scratch {
		s, err := p.Open(name)
		noErr(t, err)
		noErr(t, os.WriteFile(filepath.Join(s.Disk, "overlay"), nil, 0o600))
		return s
	}
	first, second, killed := open("a"), open("a"), open("b")
	for _, f := range killed.held {
		noErr(t, f.Close())
	}
	noErr(t, first.Close(t.Context()))
	if used := p.InUse(); !slices.Contains(used, second.Disk) || slices.Contains(used, killed.Disk) {
		t.Errorf("in use: %q", used)
	}
	noErr(t, Places{Memory: p.Memory, Disk: t.TempDir()}.Sweep(t.Context()))
	if !exists(second.Disk+"/overlay") || !exists(second.Memory) || exists(killed.Disk) || exists(killed.Memory) {
		t.Error("the sweep has not removed exactly the directories that nobody has")
	}
	if noErr(t, second.Close(t.Context())); exists(second.Disk) || exists(second.Memory) {
		t.Error("the directories outlast their last user")
	}
}

func TestScratch_NeitherUsesNorRemovesWhatOthersCouldHaveMade(t *testing.T) {
	p, victim := Places{Memory: t.TempDir(), Disk: t.TempDir()}, t.TempDir()
	noErr(t, os.Chmod(victim, 0o700))
	link, open := filepath.Join(p.Disk, prefix()+"link"), filepath.Join(p.Disk, prefix()+"open")
	noErr(t, errors.Join(os.Symlink(victim, link), os.Mkdir(open, 0o700), os.Chmod(open, 0o777)))
	for _, name := range []string{"link", "open"} {
		if _, err := p.Open(name); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
	if noErr(t, p.Sweep(t.Context())); !exists(link) || !exists(open) || !exists(victim) {
		t.Error("the sweep has removed one")
	}
}

func TestReserve_KeepsThePortForAListener(t *testing.T) {
	p, err := Reserve(netip.MustParseAddr("127.0.0.1"))
	noErr(t, err)
	defer func() { noErr(t, p.Close()) }()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	noErr(t, err)
	err = unix.Bind(fd, &unix.SockaddrInet4{Addr: p.Addr().As4(), Port: int(p.Port())})
	if noErr(t, unix.Close(fd)); !errors.Is(err, unix.EADDRINUSE) {
		t.Errorf("another socket gets the port: %v", err)
	}
	l, err := net.Listen("tcp", p.String())
	noErr(t, err)
	noErr(t, l.Close())
}
