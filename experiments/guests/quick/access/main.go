// Command access stands in for cloud-init, sshd and getty in a quick guest. Its argument is the directory at which the
// seed is mounted. It sets the host name, serves logins, runs the user data, and then offers a shell on the console.
package main

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"mime"
	"mime/multipart"
	"net"
	"net/mail"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"

	"fermata/protocol/login"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("access: ")
	if len(os.Args) != 2 {
		log.Fatal("usage: access SEED")
	}
	// A shell ignores these for a program in the background. With a handler, our children do not inherit that.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGINT, syscall.SIGQUIT)
	log.Fatal(run(os.Args[1]))
}

func run(dir string) error {
	s, err := readSeed(dir)
	if err != nil {
		return fmt.Errorf("read the seed: %w", err)
	}
	if err := syscall.Sethostname([]byte(s.hostname)); err != nil {
		return fmt.Errorf("set the host name: %w", err)
	}
	listener, err := net.Listen("tcp4", ":22")
	if err != nil {
		return err
	}
	go func() { log.Fatal(serve(listener, s.keys)) }()
	if s.script != nil {
		const path = "/run/user-data"
		if err := os.WriteFile(path, s.script, 0o700); err != nil {
			return err
		}
		if err := onConsole(path); err != nil {
			log.Printf("user data: %v", err)
		}
	}
	for {
		if err := onConsole("setsid", "cttyhack", "sh"); err != nil && !errors.As(err, new(*exec.ExitError)) {
			return err
		}
	}
}

func onConsole(program string, args ...string) error {
	cmd := exec.Command(program, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	return cmd.Run()
}

// seed is what a guest needs of its seed.
type seed struct {
	hostname string
	keys     login.Keys
	script   []byte // nil: none
}

func readSeed(dir string) (s seed, err error) {
	meta, metaErr := os.ReadFile(filepath.Join(dir, "meta-data"))
	keys, keysErr := os.ReadFile(filepath.Join(dir, login.SeedFile))
	user, userErr := os.ReadFile(filepath.Join(dir, "user-data"))
	if err := errors.Join(metaErr, keysErr, userErr); err != nil {
		return s, err
	}
	var values map[string]string
	metaErr = json.Unmarshal(meta, &values)
	s.hostname = values["local-hostname"]
	s.keys, keysErr = login.Parse(keys)
	s.script, userErr = scriptIn(user)
	return s, errors.Join(metaErr, keysErr, userErr)
}

// scriptIn returns the part of a MIME archive that begins with #!, or nil.
func scriptIn(archive []byte) ([]byte, error) {
	message, err := mail.ReadMessage(bytes.NewReader(archive))
	if err != nil {
		return nil, err
	}
	_, parameters, err := mime.ParseMediaType(message.Header.Get("Content-Type"))
	if err != nil {
		return nil, err
	}
	parts := multipart.NewReader(message.Body, parameters["boundary"])
	for {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		text, err := io.ReadAll(base64.NewDecoder(base64.StdEncoding, part))
		if err != nil || bytes.HasPrefix(text, []byte("#!")) {
			return text, err
		}
	}
}
