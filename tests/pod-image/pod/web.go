package main

import (
	"crypto/sha1"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
)

// websocketGUID is appended to the client's key in the opening handshake (RFC 6455, section 1.3).
const websocketGUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"

// web serves the test website:
//
//	/               the node in $NODE, and the client address that the ingress controller reports
//	/missing        Go's default 404, which is also Traefik's
//	/broken         status 500
//	/stream/upload  the size of the request body
//	/stream/socket  a WebSocket that echoes short messages
func web(port string) error {
	http.HandleFunc("/", func(response http.ResponseWriter, request *http.Request) {
		fmt.Fprintln(response, os.Getenv("NODE"), request.Header.Get("X-Real-Ip"))
	})
	http.HandleFunc("/missing", http.NotFound)
	http.HandleFunc("/broken", func(response http.ResponseWriter, _ *http.Request) {
		http.Error(response, "broken", http.StatusInternalServerError)
	})
	http.HandleFunc("/stream/upload", func(response http.ResponseWriter, request *http.Request) {
		size, err := io.Copy(io.Discard, request.Body)
		if err != nil {
			http.Error(response, err.Error(), http.StatusBadRequest)
			return
		}
		fmt.Fprintln(response, size)
	})
	http.HandleFunc("/stream/socket", echoWebsocket)
	return http.ListenAndServe(":"+port, nil)
}

// visit accepts any certificate, because the image has no CAs.
func visit(url, count string) error {
	total, err := strconv.Atoi(count)
	if err != nil {
		return err
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	client := http.Client{Transport: transport, Timeout: timeout}
	succeeded := 0
	for attempt := 0; attempt < total; attempt++ {
		response, err := client.Get(url)
		if err != nil {
			continue
		}
		response.Body.Close()
		if response.StatusCode == http.StatusOK {
			succeeded++
		}
	}
	fmt.Printf("%d of %d\n", succeeded, total)
	return nil
}

// echoWebsocket supports only masked frames of up to 125 bytes.
func echoWebsocket(response http.ResponseWriter, request *http.Request) {
	connection, stream, err := http.NewResponseController(response).Hijack()
	if err != nil {
		http.Error(response, err.Error(), http.StatusInternalServerError)
		return
	}
	defer connection.Close()
	digest := sha1.Sum([]byte(request.Header.Get("Sec-WebSocket-Key") + websocketGUID))
	fmt.Fprintf(stream, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Accept: %s\r\n\r\n", base64.StdEncoding.EncodeToString(digest[:]))
	for stream.Flush() == nil {
		// The opcode, the length and the masking key.
		var header [6]byte
		if _, err := io.ReadFull(stream, header[:]); err != nil {
			return
		}
		payload := make([]byte, header[1]&0x7f)
		if _, err := io.ReadFull(stream, payload); err != nil {
			return
		}
		for index := range payload {
			payload[index] ^= header[2+index%4]
		}
		// Flush reports a write error.
		_, _ = stream.Write(append([]byte{header[0], byte(len(payload))}, payload...))
	}
}
