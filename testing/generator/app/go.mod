module generator-app

go 1.26.0
