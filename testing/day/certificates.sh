#!/bin/bash
# Writes the certificates of one run to the current folder: ca.crt, and tls.key with tls.crt and expired.crt.
set -eu
key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
sign=(x509 -req -in request -copy_extensions copy -CA ca.crt -CAkey ca.key)
# Python verifies strictly, and refuses a CA without a key usage.
openssl req -x509 -addext keyUsage=critical,keyCertSign "${key[@]}" -subj /CN=day -keyout ca.key -out ca.crt
openssl req "${key[@]}" -subj /CN=site -addext 'subjectAltName=DNS:*.day.example,DNS:partner.example' -keyout tls.key -out request
openssl "${sign[@]}" -days 30 -out tls.crt
openssl "${sign[@]}" -days 0 -out expired.crt
rm ca.key request
