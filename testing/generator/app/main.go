// Command app is the application in the pods of the generated cases.
//
//	app serve PORT...   answers TLS, HTTP and other bytes on each port, with the name of its pod
//	app call            makes one call for each line of JSON on stdin, and prints one line with its result
//	app certificate     prints a self-signed certificate, and then its key
package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log"
	"math/big"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// certificateFile has the output of `app certificate`. Gateways, servers and clients all present this certificate.
const certificateFile = "/programs/certificate.pem"

func main() {
	if len(os.Args) < 2 {
		log.Fatal("app serve PORT... | app call | app certificate")
	}
	switch os.Args[1] {
	case "serve":
		for _, port := range os.Args[2:] {
			go serve(port)
		}
		end := make(chan os.Signal, 1)
		signal.Notify(end, syscall.SIGTERM)
		<-end
	case "call":
		makeCalls()
	case "certificate":
		printCertificate()
	default:
		log.Fatal("unknown command ", os.Args[1])
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func loadCertificates() []tls.Certificate {
	return []tls.Certificate{must(tls.LoadX509KeyPair(certificateFile, certificateFile))}
}

func printCertificate() {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "generated cases"},
		DNSNames:     []string{"*.example.com", "*.shop.example.com", "*.example.org", "*.partner.example"},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().AddDate(1, 0, 0),
		IsCA:         true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	certificate := must(x509.CreateCertificate(rand.Reader, &template, &template, &key.PublicKey, key))
	must(os.Stdout.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})))
	must(os.Stdout.Write(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))})))
}
