// Pod is the only program in the test images: a pause container, servers, and their clients.
//
//	pod pause                      wait for SIGTERM
//	pod serve PORT                 send the pod's name and the client's address to each TCP client
//	pod web PORT                   serve the test website over HTTP; see web.go
//	pod visit URL COUNT            request a page on new connections; print how many succeeded
//	pod ask HOST:PORT              connect to a server and print its response
//	pod echo ADDRESS [SIZE]        send one ICMP echo request of SIZE bytes, without fragmentation
//	pod watch ADDRESS SECONDS      send an echo request every 20 ms; print the longest outage
//	pod names NAME SECONDS         resolve a name every 100 ms; print the highest latency
//	pod silent udp|tcp HOST:PORT … succeed if none of the servers responds
//	pod take                       allocate memory until killed
//	pod fill FILE                  write to a file until killed
package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

// timeout applies to connecting and to each response.
const timeout = 3 * time.Second

func main() {
	words := append(os.Args[1:], "", "", "")
	var err error
	switch {
	case words[0] == "pause":
		pause()
	case words[0] == "serve":
		err = serve(words[1])
	case words[0] == "web":
		err = web(words[1])
	case words[0] == "visit":
		err = visit(words[1], words[2])
	case words[0] == "ask":
		err = ask(words[1])
	case words[0] == "echo":
		err = echo(words[1], words[2])
	case words[0] == "watch":
		err = watch(words[1], words[2])
	case words[0] == "names":
		err = names(words[1], words[2])
	case words[0] == "silent" && len(os.Args) > 3:
		err = silence(words[1], os.Args[3:])
	case words[0] == "take":
		take()
	case words[0] == "fill":
		err = fill(words[1])
	default:
		err = fmt.Errorf("pause | serve PORT | web PORT | visit URL COUNT | ask HOST:PORT | echo ADDRESS [SIZE] |" +
			" watch ADDRESS SECONDS | names NAME SECONDS | silent udp|tcp HOST:PORT … | take | fill FILE")
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "pod: %v\n", err)
		os.Exit(1)
	}
}

// pause waits for a signal. It reaps orphans, because it is PID 1 in a pod with a shared PID namespace.
func pause() {
	ended, children := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(ended, syscall.SIGTERM, syscall.SIGINT)
	signal.Notify(children, syscall.SIGCHLD)
	for {
		select {
		case <-ended:
			return
		case <-children:
			for pid := 1; pid > 0; {
				pid, _ = syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
			}
		}
	}
}

// take writes to every page, because the kernel charges a page when it is first written.
func take() {
	const page = 4096
	for all := [][]byte{}; ; {
		more := make([]byte, 1<<24)
		for at := 0; at < len(more); at += page {
			more[at] = 1
		}
		all = append(all, more)
	}
}

// fill retries when the disk is full, because space may become free.
func fill(path string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	for more := make([]byte, 1<<20); ; {
		if _, err := file.Write(more); err != nil {
			fmt.Println(err)
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func serve(port string) error {
	listener, err := net.Listen("tcp", ":"+port)
	if err != nil {
		return err
	}
	name, err := os.Hostname()
	if err != nil {
		return err
	}
	fmt.Printf("%s serves on %s\n", name, port)
	go func() {
		for {
			caller, err := listener.Accept()
			if err != nil {
				fmt.Println(err)
				os.Exit(1)
			}
			from := caller.RemoteAddr().(*net.TCPAddr).IP
			fmt.Printf("asked by %s\n", from)
			// The caller may have gone.
			_, _ = fmt.Fprintf(caller, "%s %s\n", name, from)
			_ = caller.Close()
		}
	}()
	pause()
	return nil
}

func ask(server string) error {
	connection, err := net.DialTimeout("tcp", server, timeout)
	if err != nil {
		return err
	}
	defer connection.Close()
	if err := connection.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	response, err := io.ReadAll(connection)
	fmt.Printf("%s", response)
	return err
}

// names resolves a name repeatedly, and fails if any lookup does.
func names(name, seconds string) error {
	limit, err := strconv.Atoi(seconds)
	if err != nil {
		return fmt.Errorf("%q is not a number of seconds", seconds)
	}
	end, longest, found := time.Now().Add(time.Duration(limit)*time.Second), time.Duration(0), 0
	for time.Now().Before(end) {
		start := time.Now()
		if _, err := net.LookupHost(name); err != nil {
			return err
		}
		found++
		if took := time.Since(start); took > longest {
			longest = took
		}
		time.Sleep(time.Until(start.Add(100 * time.Millisecond)))
	}
	fmt.Printf("%.3f s at most, %d found\n", longest.Seconds(), found)
	return nil
}

// silence probes all servers in parallel.
func silence(network string, servers []string) error {
	responses := make(chan error)
	for _, server := range servers {
		go func() { responses <- silent(network, server) }()
	}
	for range servers {
		if err := <-responses; err != nil {
			return err
		}
	}
	return nil
}

func silent(network, server string) error {
	connection, err := net.DialTimeout(network, server, timeout)
	if err != nil {
		return nil
	}
	defer connection.Close()
	if network == "udp" {
		if err := connection.SetDeadline(time.Now().Add(timeout)); err != nil {
			return err
		}
		if _, err := connection.Write([]byte("anybody?")); err != nil {
			return nil
		}
		if _, err := connection.Read(make([]byte, 1)); err != nil {
			return nil
		}
	}
	return fmt.Errorf("%s answers by %s", server, network)
}

// family holds the constants of IPv4 or IPv6.
type family struct {
	domain, protocol, header   int
	request, reply             byte
	level, discovery, refusing int
}

var (
	v4 = family{syscall.AF_INET, syscall.IPPROTO_ICMP, 20, 8, 0, syscall.IPPROTO_IP, syscall.IP_MTU_DISCOVER, 2}
	v6 = family{syscall.AF_INET6, syscall.IPPROTO_ICMPV6, 40, 128, 129, syscall.IPPROTO_IPV6, syscall.IPV6_MTU_DISCOVER, 2}
)

// prober sends echo requests to one address. On an ICMP socket, the kernel sets the identifier and the checksum.
type prober struct {
	socket int
	kind   family
	to     syscall.Sockaddr
	host   string
}

// probe opens a socket for an address, with a timeout for each reply.
func probe(host string, timeout time.Duration) (*prober, error) {
	address := net.ParseIP(host)
	if address == nil {
		return nil, fmt.Errorf("%q is not an address", host)
	}
	p := &prober{kind: v6, to: &syscall.SockaddrInet6{Addr: *(*[16]byte)(address.To16())}, host: host}
	if address.To4() != nil {
		p.kind, p.to = v4, &syscall.SockaddrInet4{Addr: *(*[4]byte)(address.To4())}
	}
	socket, err := syscall.Socket(p.kind.domain, syscall.SOCK_DGRAM, p.kind.protocol)
	if err != nil {
		return nil, fmt.Errorf("an ICMP socket: %w", err)
	}
	p.socket = socket
	// Never fragment, even to fit a known path MTU (IP_PMTUDISC_DO).
	if err := syscall.SetsockoptInt(socket, p.kind.level, p.kind.discovery, p.kind.refusing); err != nil {
		return nil, err
	}
	limit := syscall.NsecToTimeval(timeout.Nanoseconds())
	return p, syscall.SetsockoptTimeval(socket, syscall.SOL_SOCKET, syscall.SO_RCVTIMEO, &limit)
}

// smallest is the length of a packet without any payload.
func (p *prober) smallest() int { return p.kind.header + 8 }

// exchange sends one request in a packet of that length and waits for its reply.
func (p *prober) exchange(length int, serial uint16) error {
	request := make([]byte, length-p.kind.header)
	request[0] = p.kind.request
	request[6], request[7] = byte(serial>>8), byte(serial)
	if err := syscall.Sendto(p.socket, request, 0, p.to); err != nil {
		return fmt.Errorf("send %d bytes to %s: %w", length, p.host, err)
	}
	reply := make([]byte, len(request)+1)
	for {
		got, _, err := syscall.Recvfrom(p.socket, reply, 0)
		if err != nil {
			return fmt.Errorf("no echo of %d bytes from %s: %w", length, p.host, err)
		}
		// Ignore late replies to earlier requests.
		if got == len(request) && reply[0] == p.kind.reply && reply[6] == request[6] && reply[7] == request[7] {
			return nil
		}
	}
}

func echo(host, size string) error {
	p, err := probe(host, timeout)
	if err != nil {
		return err
	}
	length := p.smallest()
	if size != "" {
		number, err := strconv.Atoi(size)
		if err != nil || number < length {
			return fmt.Errorf("invalid packet size %q", size)
		}
		length = number
	}
	start := time.Now()
	if err := p.exchange(length, 1); err != nil {
		return err
	}
	fmt.Printf("%d bytes from %s after %.3f ms\n", length, host, time.Since(start).Seconds()*1000)
	return nil
}

// watch measures the longest time without a reply, and fails if there is no reply at all.
func watch(host, seconds string) error {
	// A late reply from a busy machine is not an outage.
	const pace, late = 20 * time.Millisecond, 200 * time.Millisecond
	limit, err := strconv.Atoi(seconds)
	if err != nil {
		return fmt.Errorf("%q is not a number of seconds", seconds)
	}
	p, err := probe(host, late)
	if err != nil {
		return err
	}
	end, lastReply, silence, responses := time.Now().Add(time.Duration(limit)*time.Second), time.Now(), time.Duration(0), 0
	for serial := uint16(0); time.Now().Before(end); serial++ {
		next := time.Now().Add(pace)
		lost := p.exchange(p.smallest(), serial) != nil
		if gap := time.Since(lastReply); gap > silence {
			silence = gap
		}
		if !lost {
			lastReply = time.Now()
			responses++
		}
		time.Sleep(time.Until(next))
	}
	if responses == 0 {
		return fmt.Errorf("no reply from %s", host)
	}
	fmt.Printf("unreachable for at most %.3f s, %d replies\n", silence.Seconds(), responses)
	return nil
}
