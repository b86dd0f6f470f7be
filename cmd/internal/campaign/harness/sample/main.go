// Command sample is a counter and its harness, written with the Go SDK of Antithesis. It knows nothing of Fermata. The
// last word of the name by which it is called says what it does.
package main

import (
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/antithesishq/antithesis-sdk-go/assert"
	"github.com/antithesishq/antithesis-sdk-go/lifecycle"
	"github.com/antithesishq/antithesis-sdk-go/random"
)

// Each of these files has a byte for each addition.
const stored, acknowledged = "/count", "/dev/shm/acknowledged"

func main() {
	switch name := os.Args[0]; name[strings.LastIndexAny(name, "/_")+1:] {
	case "serve":
		serve()
	case "idle":
		lifecycle.SetupComplete(map[string]any{"count": read()})
		time.Sleep(24 * time.Hour)
	case "add":
		for range 2 + random.Source().Int63()%4 {
			if _, err := ask('+'); err == nil {
				grow(acknowledged, 0)
				assert.Reachable("an addition is acknowledged", nil)
				fmt.Println("added")
			}
			time.Sleep(200 * time.Millisecond)
		}
	case "audit":
		want, got := size(acknowledged), read()
		assert.AlwaysGreaterThanOrEqualTo(got, want, "no acknowledged addition is lost", nil)
	case "violate":
		assert.Unreachable("last words", map[string]any{"history": strings.Repeat("x", 200_000)})
		if len(os.Args) > 1 {
			must(syscall.Reboot(syscall.LINUX_REBOOT_CMD_RESTART))
		}
	default:
		log.Fatal("unknown name ", name)
	}
}

func serve() {
	_, missing := os.Stat(stored)
	assert.Sometimes(missing != nil, "the server starts afresh", nil)
	assert.Sometimes(missing == nil, "the server recovers", nil)
	must(open(stored, 0).Close())
	listener, err := net.Listen("tcp", ":7000")
	must(err)
	flags := os.O_SYNC
	if os.Getenv("BUG") == "yes" {
		flags = 0
	}
	for {
		conn, err := listener.Accept()
		must(err)
		_ = conn.SetDeadline(time.Now().Add(time.Second)) // clients notice all that goes wrong here
		var request [1]byte
		if _, err := conn.Read(request[:]); err == nil {
			if request[0] == '+' {
				grow(stored, flags)
			}
			_, _ = fmt.Fprintln(conn, size(stored))
		}
		_ = conn.Close()
	}
}

func ask(request byte) (count int64, err error) {
	conn, err := net.DialTimeout("tcp", "server:7000", 2*time.Second)
	if err != nil {
		return 0, err
	}
	if _, err = conn.Write([]byte{request}); err == nil {
		_ = conn.SetDeadline(time.Now().Add(2 * time.Second)) // it is open
		_, err = fmt.Fscanln(conn, &count)
	}
	return count, errors.Join(err, conn.Close())
}

func read() int64 {
	for ; ; time.Sleep(200 * time.Millisecond) {
		if count, err := ask('?'); err == nil {
			return count
		}
	}
}

func open(path string, flags int) *os.File {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND|flags, 0o644)
	must(err)
	return f
}

func grow(path string, flags int) {
	f := open(path, flags)
	_, err := f.WriteString("+")
	must(errors.Join(err, f.Close()))
}

func size(path string) int64 {
	info, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return 0
	}
	must(err)
	return info.Size()
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
