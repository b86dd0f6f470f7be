package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// commands serves the lines that the package comment lists.
type commands struct {
	member *member
	load   *load
}

func (c *commands) accept(listener net.Listener) error {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer conn.Close()
			_ = c.serve(conn, conn) // the client sees the connection end
		}()
	}
}

func (c *commands) serve(in io.Reader, out io.Writer) error {
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		words := strings.Fields(lines.Text())
		if len(words) == 0 {
			continue
		}
		if answer, err := c.do(out, words[0], words[1:]); err != nil {
			fmt.Fprintln(out, "error", err)
		} else {
			fmt.Fprintln(out, "ok", answer)
		}
	}
	return lines.Err()
}

func (c *commands) do(out io.Writer, verb string, args []string) (string, error) {
	m := c.member
	switch {
	case verb == "read" && len(args) == 0:
		value, err := m.read()
		return strconv.FormatUint(value, 10), err
	case verb == "write" && len(args) == 1:
		value, err := strconv.ParseUint(args[0], 10, 64)
		if err != nil {
			return "", err
		}
		return args[0], m.write(value)
	case verb == "plant" && len(args) == 1:
		if !slices.Contains(bugs, bug(args[0])) {
			return "", fmt.Errorf("the bugs are %v", bugs)
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		m.bug = bug(args[0])
		return "planted", nil
	case verb == "patience" && len(args) == 1:
		patience, err := time.ParseDuration(args[0])
		if err != nil {
			return "", err
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		m.patience = patience
		return "patient", nil
	case verb == "load" && len(args) == 2:
		steps, stepsErr := strconv.Atoi(args[0])
		gap, gapErr := time.ParseDuration(args[1])
		if err := cmp.Or(stepsErr, gapErr); err != nil {
			return "", err
		}
		c.load.run(out, steps, gap)
		return "done", nil
	}
	return "", errors.New("want read, write VALUE, plant BUG, patience TIME or load STEPS GAP")
}

// remote is a register that sends commands to a member. It keeps its connection until that fails.
type remote struct {
	name    string
	conn    net.Conn
	answers *bufio.Reader
}

func (r *remote) write(value uint64) error {
	_, err := r.ask("write " + strconv.FormatUint(value, 10))
	return err
}

func (r *remote) read() (uint64, error) { return r.ask("read") }

func (r *remote) ask(command string) (value uint64, err error) {
	if r.conn == nil {
		if r.conn, err = net.Dial("tcp4", net.JoinHostPort(r.name, clientPort)); err != nil {
			return 0, err
		}
		r.answers = bufio.NewReader(r.conn)
	}
	var answer string
	if _, err = fmt.Fprintln(r.conn, command); err == nil {
		answer, err = r.answers.ReadString('\n')
	}
	if err != nil {
		err, r.conn = errors.Join(err, r.conn.Close()), nil
		return 0, err
	}
	status, rest, _ := strings.Cut(strings.TrimSpace(answer), " ")
	if status != "ok" {
		return 0, errors.New(rest)
	}
	return strconv.ParseUint(rest, 10, 64)
}
