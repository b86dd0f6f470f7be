package main

import (
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"
)

// No fault takes the client's memory, so its files are the truth.
const (
	acked = "/dev/shm/acked" // has a byte for each number, and is locked while the load runs
	stop  = "/dev/shm/stop"
	died  = "/dev/shm/died"

	dying = "dying" // the last words of the server
	pace  = 60 * time.Millisecond
)

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func dial() net.Conn {
	for ; ; time.Sleep(pace) {
		if conn, err := net.Dial("udp4", "server"+port); err == nil {
			return conn
		}
	}
}

// ask sends a request once, and reports whether an answer that fits has come in time.
func ask(conn net.Conn, request string, patience time.Duration, fits func(string) bool) bool {
	_, err := conn.Write([]byte(request))
	err = errors.Join(err, conn.SetReadDeadline(time.Now().Add(patience)))
	for answer := make([]byte, 1500); err == nil; {
		var size int
		if size, err = conn.Read(answer); err == nil && fits(string(answer[:size])) {
			return true
		}
	}
	return false
}

func load(way string) error {
	record, err := os.Create(acked)
	if err == nil {
		err = syscall.Flock(int(record.Fd()), syscall.LOCK_EX)
	}
	conn, dead := dial(), false
	for n := 0; n < slots && err == nil && !exists(stop); time.Sleep(pace) {
		answered := ask(conn, fmt.Sprint(way, " ", n), 2*pace, func(answer string) bool {
			dead = answer == dying
			return dead || answer == strconv.Itoa(n)
		})
		if dead {
			return os.WriteFile(died, nil, 0o600)
		}
		if answered || way == "hasty" {
			n++
			_, err = record.WriteString(".")
			fmt.Println("acked", n)
		}
	}
	return err
}

// list waits for the numbers that the server has.
func list() *big.Int {
	conn, all := dial(), new(big.Int)
	for !ask(conn, "list", time.Second, func(answer string) bool { return all.UnmarshalText([]byte(answer)) == nil }) {
		time.Sleep(pace)
	}
	return all
}

// lost counts nothing if the server has died: that is for Fermata to notice.
func lost() (missing int, _ error) {
	if exists(died) {
		return 0, nil
	}
	numbers, err := os.ReadFile(acked) // first, because the load may go on
	all := list()
	for n := range numbers {
		missing += 1 - int(all.Bit(n))
	}
	return missing, err
}

func audit() error {
	missing, err := lost()
	if missing > 0 {
		return fmt.Errorf("%d numbers are lost", missing)
	}
	return err
}

func witness() error {
	if err := os.WriteFile(stop, nil, 0o600); err != nil {
		return err
	}
	if record, err := os.Open(acked); err == nil {
		if err := errors.Join(syscall.Flock(int(record.Fd()), syscall.LOCK_EX), record.Close()); err != nil {
			return err
		}
	}
	missing, err := lost()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	fmt.Printf(`{"Loaded": %t, "Lost": %d, "Died": %t}`+"\n", err == nil, missing, exists(died))
	return nil
}
