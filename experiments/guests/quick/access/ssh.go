package main

import (
	"bytes"
	"errors"
	"io"
	"log"
	"net"
	"os/exec"
	"syscall"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"

	"fermata/protocol/login"
)

// serve lets the cluster's key run commands and copy files, as the user of this process. It offers no terminals.
func serve(listener net.Listener, keys login.Keys) error {
	known := keys.Client().PublicKey().Marshal()
	config := &ssh.ServerConfig{
		Config: ssh.Config{KeyExchanges: []string{ssh.KeyExchangeCurve25519}}, // the cheapest to emulate
		PublicKeyCallback: func(_ ssh.ConnMetadata, key ssh.PublicKey) (*ssh.Permissions, error) {
			if !bytes.Equal(key.Marshal(), known) {
				return nil, errors.New("unknown key")
			}
			return nil, nil
		},
	}
	config.AddHostKey(keys.Host())
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		go serveLogin(conn, config)
	}
}

func serveLogin(conn net.Conn, config *ssh.ServerConfig) {
	defer conn.Close()
	_, offers, requests, err := ssh.NewServerConn(conn, config)
	if err != nil {
		return // the client reports it
	}
	go ssh.DiscardRequests(requests)
	for offer := range offers {
		if offer.ChannelType() != "session" {
			_ = offer.Reject(ssh.UnknownChannelType, "only sessions are offered")
		} else if channel, requests, err := offer.Accept(); err == nil {
			go serveSession(channel, requests)
		}
	}
}

// serveSession serves the requests "exec", "subsystem" and "signal" of RFC 4254. Any signal becomes SIGTERM.
func serveSession(channel ssh.Channel, requests <-chan *ssh.Request) {
	var cmd *exec.Cmd
	for request := range requests {
		var payload struct{ Text string }
		valid := ssh.Unmarshal(request.Payload, &payload) == nil
		switch {
		case valid && request.Type == "exec" && cmd == nil:
			var err error
			if cmd, err = start(channel, payload.Text); err != nil {
				log.Printf("start a command: %v", err)
			}
			_ = request.Reply(err == nil, nil) // before the command can close the channel
			if err == nil {
				go finish(channel, cmd)
			}
		case valid && request.Type == "subsystem" && payload.Text == "sftp" && cmd == nil:
			_ = request.Reply(true, nil)
			go serveFiles(channel)
		case valid && request.Type == "signal" && cmd != nil:
			_ = request.Reply(syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) == nil, nil)
		default:
			_ = request.Reply(false, nil)
		}
	}
}

func serveFiles(channel ssh.Channel) {
	defer channel.Close()
	if server, err := sftp.NewServer(channel); err == nil {
		_ = server.Serve() // the client reports it
	}
}

func start(channel ssh.Channel, line string) (*exec.Cmd, error) {
	cmd := exec.Command("/bin/sh", "-c", line)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Stdout, cmd.Stderr = channel, channel.Stderr()
	stdin, err := cmd.StdinPipe() // with cmd.Stdin, Wait would wait for the end of the input
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer stdin.Close()
		_, _ = io.Copy(stdin, channel) // a command need not read its input
	}()
	return cmd, nil
}

// finish waits for a command, and sends its status as a shell would report it.
func finish(channel ssh.Channel, cmd *exec.Cmd) {
	defer channel.Close()
	_ = cmd.Wait() // the status says it
	status := cmd.ProcessState.ExitCode()
	if how, known := cmd.ProcessState.Sys().(syscall.WaitStatus); known && how.Signaled() {
		status = 128 + int(how.Signal())
	}
	_, _ = channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Status uint32 }{uint32(status)}))
}
