// Archive writes an image archive, as `docker save` would, around one static program or one layer: the images of a
// test need no registry, no network and no other tool.
//
//	archive -out FILE -program FILE|-layer FILE -name PATH -command WORD NAME:TAG …
package main

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"runtime"
	"strings"
)

const defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

func main() {
	out := flag.String("out", "", "the archive")
	program := flag.String("program", "", "the program on this machine")
	layer := flag.String("layer", "", "a tar archive of all files, instead of -program")
	name := flag.String("name", "", "the program's path in the image")
	command := flag.String("command", "", "its arguments where a pod names none")
	flag.Parse()
	if err := write(*out, *program, *layer, *name, strings.Fields(*command), flag.Args()); err != nil {
		fmt.Fprintf(os.Stderr, "archive: %v\n", err)
		os.Exit(1)
	}
}

type file struct {
	name string
	mode int64
	text []byte
}

func readLayer(program, layerFile, name string) ([]byte, error) {
	if layerFile != "" {
		return os.ReadFile(layerFile)
	}
	text, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}
	return pack(file{strings.TrimPrefix(name, "/"), 0o755, text})
}

func write(out, program, layerFile, name string, command, tags []string) error {
	layer, err := readLayer(program, layerFile, name)
	if err != nil {
		return err
	}
	digest := fmt.Sprintf("%x", sha256.Sum256(layer))
	config, err := json.Marshal(map[string]any{
		"architecture": runtime.GOARCH, "os": "linux",
		"config": map[string]any{"Entrypoint": []string{name}, "Cmd": command, "Env": []string{defaultPath}},
		"rootfs": map[string]any{"type": "layers", "diff_ids": []string{"sha256:" + digest}},
	})
	if err != nil {
		return err
	}
	id := fmt.Sprintf("%x.json", sha256.Sum256(config))
	manifest, err := json.Marshal([]map[string]any{{
		"Config": id, "RepoTags": tags, "Layers": []string{digest + "/layer.tar"},
	}})
	if err != nil {
		return err
	}
	archive, err := pack(file{id, 0o644, config}, file{digest + "/layer.tar", 0o644, layer},
		file{"manifest.json", 0o644, manifest})
	if err != nil {
		return err
	}
	return os.WriteFile(out, archive, 0o644)
}

func pack(files ...file) ([]byte, error) {
	var packed bytes.Buffer
	archive := tar.NewWriter(&packed)
	for _, file := range files {
		header := &tar.Header{Name: file.name, Mode: file.mode, Size: int64(len(file.text)), Typeflag: tar.TypeReg}
		if err := archive.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := archive.Write(file.text); err != nil {
			return nil, err
		}
	}
	err := archive.Close()
	return packed.Bytes(), err
}
