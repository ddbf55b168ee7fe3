module generator-app

go 1.27.0
